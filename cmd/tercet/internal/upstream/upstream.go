// Package upstream has the flags with which the server, the gateway and the bridge reach a Valkey or Redis server.
package upstream

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/compat/gateway"
)

// Options are the flags that say where an upstream is and how to log in.
type Options struct {
	CA, Mode                     string
	IAMCache, IAMUser, IAMRegion string
	IAMServerless                bool
}

// Register adds the flags.
func (o *Options) Register(f *pflag.FlagSet) {
	f.StringVar(&o.CA, "upstream-ca", "", "PEM `file` of additional CAs to trust for rediss://")
	f.StringVar(&o.Mode, "upstream-mode", "auto", "topology of the upstream: auto, single or cluster")
	f.StringVar(&o.IAMCache, "iam-cache", "", "log in by AWS IAM: `name` of the replication group or serverless cache")
	f.StringVar(&o.IAMUser, "iam-user", "", "ElastiCache `user` for --iam-cache")
	f.StringVar(&o.IAMRegion, "iam-region", "", "AWS `region` of the cache (default: AWS_REGION)")
	f.BoolVar(&o.IAMServerless, "iam-serverless", false, "the cache is a serverless one")
}

// Target reads an upstream address under the options.
func (o *Options) Target(ctx context.Context, flag, addr string) (gateway.Target, error) {
	t, err := gateway.ParseTarget(addr, o.CA)
	if err != nil {
		return t, cli.Usage(fmt.Errorf("%s: %w", flag, err))
	}
	switch t.Mode = gateway.Mode(o.Mode); t.Mode {
	case gateway.Auto, gateway.Single, gateway.Cluster:
	default:
		return t, cli.Usage(fmt.Errorf("--upstream-mode %q: want auto, single or cluster", o.Mode))
	}
	if o.IAMCache == "" {
		return t, nil
	}
	switch {
	case o.IAMUser == "":
		return t, cli.Usage(errors.New("--iam-cache needs --iam-user"))
	case t.TLS == nil:
		return t, cli.Usage(errors.New("--iam-cache needs TLS: write rediss://"))
	case t.Password != "":
		return t, cli.Usage(errors.New("--iam-cache generates the password: remove it from the address"))
	}
	t.IAM, err = gateway.NewIAM(ctx, o.IAMCache, o.IAMUser, o.IAMRegion, o.IAMServerless)
	return t, err
}

// WithExit gives its exit code to an error that keeps a gateway or bridge from using a server.
func WithExit(err error) error {
	if gateway.Unreachable(err) {
		return cli.WithExit(cli.ExitUnavailable, err)
	}
	return cli.WithExit(cli.ExitPrecondition, err)
}
