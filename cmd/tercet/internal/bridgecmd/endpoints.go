package bridgecmd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/upstream"
	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/internal/input/userfile"
)

// endpointOptions are the addresses and credentials of a command that copies from one server to another.
type endpointOptions struct {
	upstream.Options
	from, to string
	// source and receiving are the parsed addresses.
	source, receiving gateway.Target
	// fromPassword and toPassword are file names.
	fromPassword, toPassword string
	upstreamSide             string
	cert, key                string
}

func (o *endpointOptions) register(f *pflag.FlagSet, defaultTo, toUsage string) {
	o.Options.Register(f)
	f.StringVar(&o.from, "from", "", "`address` of the source (required)")
	f.StringVar(&o.to, "to", defaultTo, toUsage)
	f.StringVar(&o.fromPassword, "from-password-file", "", "`file` with the password for --from, whose address then has only the user name")
	f.StringVar(&o.toPassword, "to-password-file", "", "`file` with the password for --to")
	f.StringVar(&o.cert, "cert", "", "PEM `file` with a client certificate, for rediss:// servers that ask for one")
	f.StringVar(&o.key, "key", "", "PEM `file` with its private key")
	f.StringVar(&o.upstreamSide, "upstream-side", "", "`side` that --upstream-mode and --iam-… apply to: from or to (default: from, unless only --to is rediss://)")
}

func (o *endpointOptions) sides(ctx context.Context) (err error) {
	switch o.upstreamSide {
	case "from", "to":
	case "":
		o.upstreamSide = "from"
		if !encrypted(o.from) && encrypted(o.to) {
			o.upstreamSide = "to"
		}
	default:
		return cli.Usage(fmt.Errorf("--upstream-side %q: want from or to", o.upstreamSide))
	}
	if o.source, err = o.side(ctx, "from", o.from, o.fromPassword); err != nil {
		return err
	}
	o.receiving, err = o.side(ctx, "to", o.to, o.toPassword)
	return err
}

func encrypted(addr string) bool {
	return strings.HasPrefix(addr, "rediss://") || strings.HasPrefix(addr, "valkeys://")
}

// side is one end's target. What is said about the upstream holds for one of them: a token of AWS is not shown to the other.
func (o *endpointOptions) side(ctx context.Context, name, addr, passwordFile string) (t gateway.Target, err error) {
	u := o.Options
	if name != o.upstreamSide {
		u.IAMCache, u.Mode = "", string(gateway.Auto)
	}
	if !encrypted(addr) {
		u.CA = ""
	}
	if passwordFile != "" {
		if addr, err = withPassword(addr, passwordFile); err != nil {
			return t, cli.Usage(fmt.Errorf("--%s-password-file: %w", name, err))
		}
	}
	t, err = u.Target(ctx, "--"+name, addr)
	if err != nil || t.TLS == nil || o.cert == "" && o.key == "" {
		return t, err
	}
	pair, err := userfile.KeyPair(o.cert, o.key)
	if err != nil {
		return t, cli.Usage(fmt.Errorf("--cert, --key: %w", err))
	}
	t.TLS.Certificates = []tls.Certificate{pair}
	return t, nil
}

func withPassword(addr, file string) (string, error) {
	password, err := userfile.Secret(file)
	if err != nil {
		return "", err
	}
	scheme, rest, found := strings.Cut(addr, "://")
	if !found {
		scheme, rest = "redis", addr
	}
	user, hosts := "", rest
	if i := strings.LastIndexByte(rest, '@'); i >= 0 {
		user, hosts = rest[:i], rest[i+1:]
	}
	if strings.Contains(user, ":") {
		return "", errors.New("the address already contains a password")
	}
	if user, err = url.PathUnescape(user); err != nil {
		return "", errors.New("the user name in the address is not valid URL encoding")
	}
	return scheme + "://" + url.UserPassword(user, password).String() + "@" + hosts, nil
}
