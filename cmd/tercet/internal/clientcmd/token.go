package clientcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/client"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

func (a *app) tokenCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "token",
		Short:   "Say who may publish, receive and administer",
		GroupID: cli.GroupCluster,
		Example: cli.Examples(`
			tercet token create root --scope admin,publish,receive
			tercet token list
			tercet token revoke shop`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(a.tokenCreateCommand(), a.tokenListCommand(), a.tokenRevokeCommand())
	return cmd
}

func (a *app) tokenCreateCommand() *cobra.Command {
	var c cli.Connection
	var t wire.NewToken
	var valueFile string
	var ttl time.Duration
	cmd := &cobra.Command{
		Use:   "create NAME --scope SCOPE...",
		Short: "Make a token",
		Long: `Creates a token and prints it once; the cluster stores only its hash. A scope is publish, receive,
admin or monitor (metrics and status, no payloads). Join several with commas, and add :TOPIC or
:PREFIX* to restrict them.

The first token turns authentication on, so it must have the scope admin. Tokens do not protect the
Valkey port: see 'tercet user'. To rotate a token, create another, update the clients, then revoke
the old one.`,
		Example: cli.Examples(`
			tercet token create root --scope admin,publish,receive
			tercet token create shop --scope publish:orders-* --scope receive:bills --requests-per-second 100
			tercet token create ci --scope publish --value-file ./ci.token --ttl 720h -o json`),
		Args: cobra.ExactArgs(1),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *client.Client, args []string) error {
			t.Name = args[0]
			if _, err := auth.ParseScopes(t.Scopes); err != nil {
				return cli.Usage(fmt.Errorf("--scope: %w", err))
			}
			if ttl < 0 {
				return cli.Usage(fmt.Errorf("--ttl %s: want no negative time", ttl))
			}
			if ttl > 0 {
				t.ExpiresAt = time.Now().Add(ttl).UTC().Truncate(time.Second)
			}
			// The text is made here, so that it never crosses the network but where it is used.
			secret := auth.NewSecret()
			if valueFile != "" {
				value, err := a.readSecret(ctx, valueFile)
				if err != nil {
					return cli.Usage(fmt.Errorf("--value-file: %w", err))
				}
				secret = value
			}
			hash, err := auth.HashSecret(secret)
			if err != nil {
				return cli.Usage(err)
			}
			t.SHA256 = hash
			created, err := cl.CreateToken(ctx, t)
			if e, ok := errors.AsType[*client.Error](err); ok && e.Outcome == errs.Unknown && valueFile == "" {
				// Every request may need it from now on.
				a.Note("it is not known whether the token was made; if it was, this is it: %s", secret)
			}
			if err != nil {
				return err
			}
			if created.Warning != "" {
				a.Note("warning: %s", created.Warning)
			}
			if valueFile == "" {
				created.Secret = secret
				a.Note("the token, shown this once; present it as TERCET_TOKEN, in a --token-file, or as Authorization: Bearer TOKEN")
			}
			return a.Print(created, func(w io.Writer) error {
				if created.Secret == "" {
					return nil
				}
				_, err := fmt.Fprintln(w, created.Secret)
				return err
			})
		}),
	}
	c.Register(cmd)
	f := cmd.Flags()
	f.StringArrayVar(&t.Scopes, "scope", nil, "what the token may do: `ACCESS[:TOPIC]`, several times")
	f.StringVar(&valueFile, "value-file", "", "`file` with the token to use instead of a new one; - is stdin")
	f.DurationVar(&ttl, "ttl", 0, "how long the token is good (default: until it is revoked)")
	f.Float64Var(&t.Limits.RequestsPerSecond, "requests-per-second", 0, "`rate` that the cluster allows the token (default: any)")
	f.IntVar(&t.Limits.Burst, "burst", 0, "`number` of requests that may come at once (default: one second's worth)")
	f.Int64Var(&t.Limits.BytesPerSecond, "bytes-per-second", 0, "published `bytes` a second that the cluster allows (default: any)")
	f.Int64Var(&t.Limits.BytesPerDay, "bytes-per-day", 0, "published `bytes` a day, midnight to midnight UTC, that the cluster allows (default: any)")
	return cmd
}

func (a *app) tokenListCommand() *cobra.Command {
	var c cli.Connection
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List tokens and what they may do",
		Example: cli.Examples(`
			tercet token list
			tercet token list --server http://127.0.0.1:7301
			tercet token list -o json | jq -r '.tokens[].name'`),
		Args: cobra.NoArgs,
		RunE: a.WithClient(&c, func(ctx context.Context, cl *client.Client, _ []string) error {
			list, err := cl.Tokens(ctx)
			if err != nil {
				return err
			}
			return a.Print(list, func(w io.Writer) error {
				if len(list.Tokens) == 0 {
					a.Note("no tokens: requests need none")
					return nil
				}
				rows := [][]string{{"NAME", "SCOPES", "LIMITS", "SOURCE", "EXPIRES"}}
				for _, t := range list.Tokens {
					expires := "never"
					if !t.ExpiresAt.IsZero() {
						expires = t.ExpiresAt.Format(time.RFC3339)
					}
					rows = append(rows, []string{t.Name, strings.Join(t.Scopes, " "), limitsOf(t.Limits), t.Source, expires})
				}
				return cli.Table(w, rows)
			})
		}),
	}
	c.Register(cmd)
	return cmd
}

// limitsOf says what a node allows a token.
func limitsOf(l wire.TokenLimits) string {
	if l == (wire.TokenLimits{}) {
		return "-"
	}
	var out []string
	if l.RequestsPerSecond > 0 {
		out = append(out, fmt.Sprintf("%g requests/s", l.RequestsPerSecond))
	}
	if l.BytesPerSecond > 0 {
		out = append(out, fmt.Sprintf("%d bytes/s", l.BytesPerSecond))
	}
	if l.BytesPerDay > 0 {
		out = append(out, fmt.Sprintf("%d bytes/day", l.BytesPerDay))
	}
	return strings.Join(out, ", ")
}

func (a *app) tokenRevokeCommand() *cobra.Command {
	var c cli.Connection
	var open bool
	cmd := &cobra.Command{
		Use:   "revoke NAME...",
		Short: "End tokens",
		Long: `Ends tokens at once, on every node that is up to date. The last token that may administer the cluster
for ever stays while there are others, and the last one of all needs --open: without any token requests
are accepted from everybody who reaches the cluster.`,
		Example: cli.Examples(`
			tercet token revoke shop
			tercet token revoke ci ci-2
			tercet token revoke root --open`),
		Args: cobra.MinimumNArgs(1),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *client.Client, args []string) error {
			var failure error
			for _, name := range args {
				if err := cl.RevokeToken(ctx, name, open); err != nil {
					failure = errors.Join(failure, fmt.Errorf("%s: %w", name, err))
				}
			}
			return failure
		}),
	}
	c.Register(cmd)
	cmd.Flags().BoolVar(&open, "open", false, "revoke the last token too, so that requests need none")
	return cmd
}
