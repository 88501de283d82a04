package target

import (
	"crypto/tls"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/internal/input/userfile"
)

// Flags name the servers of a benchmark. The credentials may come from the environment, as for `tercet send`, but the
// address never does: a variable or the current context must not aim a load at production.
type Flags struct {
	cli.Connection
	Login LoginFlags
	// Token replaces the connection's.
	Token string
	// Bytes is the most that a server stores for the run at a time.
	Bytes cli.ByteSize
}

// bytesDefault is modest beside the memory of the smallest hosted servers.
const bytesDefault = 32 << 20

// LoginFlags are those for one Valkey port.
type LoginFlags struct {
	prefix, user, passwordFile string
}

// Register adds the flags.
func (o *Flags) Register(cmd *cobra.Command) {
	o.RegisterExplicit(cmd, "`URLs` of running servers, instead of starting a cluster: http, https, redis or rediss")
	o.Login.Register(cmd.Flags(), "", "a Valkey port")
	o.Bytes = bytesDefault
	cmd.Flags().Var(&o.Bytes, "bytes", "most `bytes` to store at a time on a server that this command did not start")
}

// Register adds the flags, with a prefix to their names.
func (o *LoginFlags) Register(f *pflag.FlagSet, prefix, port string) {
	o.prefix = prefix
	f.StringVar(&o.user, prefix+"user", "", "user `name` for "+port)
	f.StringVar(&o.passwordFile, prefix+"password-file", "", "`file` with the password for "+port)
}

// Read returns a login without TLS.
func (o *LoginFlags) Read() (login bench.Login, err error) {
	login.Username = o.user
	if o.passwordFile != "" {
		if login.Password, err = userfile.Secret(o.passwordFile); err != nil {
			return login, cli.Usage(fmt.Errorf("--%spassword-file: %w", o.prefix, err))
		}
	}
	return login, nil
}

// Resolve returns the port that the flags name: one of the two is nil. It connects to nothing.
func (o *Flags) Resolve(a *cli.App) (*HTTP, *Valkey, error) {
	e, err := o.Endpoint(a)
	switch {
	case err != nil:
		return nil, nil, err
	case len(e.Servers) == 0:
		return nil, nil, cli.Usage(errors.New("--server is empty"))
	case valkeyScheme.MatchString(e.Servers[0]):
		v, err := o.Login.Resolve("--server", strings.Join(e.Servers, ","), e.TLS)
		return nil, v, err
	}
	if o.Token != "" {
		e.Token = o.Token
	}
	h, err := NewHTTP(e.Servers, e.Token, e.TLS)
	if err != nil {
		return nil, nil, cli.Usage(fmt.Errorf("--server %w", err))
	}
	return h, nil, nil
}

var valkeyScheme = regexp.MustCompile(`^(redis|valkey)s?://`)

// Resolve returns the Valkey port at an address such as rediss://a:6379,b:6379/1. secure may be nil for the system's CAs.
func (o *LoginFlags) Resolve(flag, address string, secure *tls.Config) (*Valkey, error) {
	if scheme := valkeyScheme.FindString(address); scheme != "" {
		address = strings.ReplaceAll(address, ","+scheme, ",")
	}
	t, err := gateway.ParseTarget(address, "")
	if err != nil {
		return nil, cli.Usage(fmt.Errorf("%s: %s", flag, strings.TrimPrefix(err.Error(), "upstream: ")))
	}
	login, err := o.Read()
	switch {
	case err != nil:
		return nil, err
	case t.Password != "" && login.Password != "" || t.Username != "" && login.Username != "":
		return nil, cli.Usage(fmt.Errorf("%s has a login: leave it out there, or leave out --%[2]suser and --%[2]spassword-file", flag, o.prefix))
	}
	login.Username, login.Password, login.Database = login.Username+t.Username, login.Password+t.Password, t.Database
	if t.TLS != nil {
		login.TLS = orSystemCAs(secure)
	}
	return NewValkey(append([]string{t.Addr}, t.Others...), login), nil
}
