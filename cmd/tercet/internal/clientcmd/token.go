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
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

func (a *app) tokenCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "token",
		Short:   "Manage access tokens for the HTTP API",
		GroupID: cli.GroupCluster,
		Example: cli.Examples(`
			tercet token create root --scope admin,publish,receive
			tercet token list
			tercet token revoke shop`),
	}
	cmd.AddCommand(a.tokenCreateCommand(), a.tokenListCommand(), a.tokenRevokeCommand())
	return cmd
}

func (a *app) tokenCreateCommand() *cobra.Command {
	var c cli.Connection
	var t wire.NewToken
	var valueFile, previewName string
	var ttl time.Duration
	var allowOpenValkey bool
	var cmd *cobra.Command
	cmd = &cobra.Command{
		Use:   "create NAME --scope SCOPE...",
		Short: "Create a token",
		Long: `Creates a token and prints it once; the cluster stores only its hash. A scope is publish, receive,
admin, monitor (metrics and status, no payloads) or region (for a neighbouring cluster).
Join several with commas, and add :TOPIC or
:PREFIX* to restrict them.

The first token turns authentication on, so it must have the scope admin. Tokens do not protect the
Valkey port, so the first is refused while that needs no login: see 'tercet user'. To rotate a token,
create another, update the clients, then revoke the old one.`,
		Example: cli.Examples(`
			tercet token create root --scope admin,publish,receive
			tercet token create shop --scope publish:orders-* --scope receive:bills --requests-per-second 100
			tercet token create ci --scope publish --value-file ./ci.token --ttl 720h -o json`),
		Args: cobra.ExactArgs(1),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *api.Client, args []string) error {
			t.Name = args[0]
			scopes, err := auth.ParseScopes(t.Scopes)
			if err != nil {
				return cli.Usage(fmt.Errorf("--scope: %w", err))
			}
			if cmd.Flags().Changed("preview") {
				t.Scopes, err = previewScopes(scopes, previewName)
				if err != nil {
					return cli.Usage(fmt.Errorf("--preview: %w", err))
				}
			}
			if ttl < 0 {
				return cli.Usage(fmt.Errorf("--ttl %s: must not be negative", ttl))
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
			created, err := cl.CreateToken(ctx, t, allowOpenValkey)
			if e, ok := errors.AsType[*api.Error](err); ok && e.Outcome == errs.Unknown && valueFile == "" {
				// Every request may need it from now on.
				a.Note("the token may or may not have been created; if it was, this is it: %s", secret)
			}
			if err != nil {
				return err
			}
			if valueFile == "" {
				created.Secret = secret
				a.Note("this token is shown only once; pass it as TERCET_TOKEN, in a --token-file, or as Authorization: Bearer TOKEN")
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
	f.StringArrayVar(&t.Scopes, "scope", nil, "permission as `ACCESS[:TOPIC]`; may be repeated")
	f.StringVar(&previewName, "preview", "", "restrict the scopes to the topics of the preview with this `name`")
	f.StringVar(&valueFile, "value-file", "", "`file` with the token to use instead of a new one; - is stdin")
	f.BoolVar(&allowOpenValkey, "allow-open-valkey", false, "create the first token although a Valkey port serves every topic without a login")
	f.DurationVar(&ttl, "ttl", 0, "lifetime of the token (default: until it is revoked)")
	f.Float64Var(&t.Limits.RequestsPerSecond, "requests-per-second", 0, "cluster-wide request `rate` limit (default: none)")
	f.IntVar(&t.Limits.Burst, "burst", 0, "`number` of requests allowed in a burst (default: one second's worth)")
	f.Int64Var(&t.Limits.BytesPerSecond, "bytes-per-second", 0, "cluster-wide limit of published `bytes` per second (default: none)")
	f.Int64Var(&t.Limits.BytesPerDay, "bytes-per-day", 0, "cluster-wide quota of published `bytes` per UTC day (default: none)")
	return cmd
}

func (a *app) tokenListCommand() *cobra.Command {
	return a.verb("list", "List tokens and what they may do", "", `
			tercet token list
			tercet token list --server http://127.0.0.1:7301
			tercet token list -o json | jq -r '.tokens[].name'`, cobra.NoArgs, nil,
		func(ctx context.Context, cl *api.Client, _ []string) error {
			list, err := cl.Tokens(ctx)
			if err != nil {
				return err
			}
			return a.Print(list, func(w io.Writer) error {
				if len(list.Tokens) == 0 {
					a.Note("no tokens: HTTP requests are not authenticated")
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
		})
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
		Short: "Revoke tokens",
		Long: `Revokes tokens immediately on every node that is up to date. The last non-expiring admin token cannot be
revoked while other tokens exist. Revoking the very last token needs --open, because it turns
authentication off.`,
		Example: cli.Examples(`
			tercet token revoke shop
			tercet token revoke ci ci-2
			tercet token revoke root --open`),
		Args: cobra.MinimumNArgs(1),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *api.Client, args []string) error {
			return eachOf(args, func(name string) error { return cl.RevokeToken(ctx, name, open) })
		}),
	}
	c.Register(cmd)
	cmd.Flags().BoolVar(&open, "open", false, "allow revoking the last token, which turns authentication off")
	return cmd
}
