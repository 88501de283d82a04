package clientcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/nodecert"
	"tercet.dev/tercet/server/wire"
)

func (a *app) joinTokenCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Manage the tokens that nodes obtain their TLS certificates with",
		Long: `For TLS between nodes, each node starts once with --peer-token. The nodes that bootstrap a cluster share
one founding token. Every later node needs its own join token, which is valid for one certificate. For the
tokens of clients, see 'tercet token'.`,
		Example: cli.Examples(`
			tercet cluster token create --founding > founding.token
			tercet cluster token create n4 > n4.token
			tercet cluster token list`),
	}
	cmd.AddCommand(a.joinTokenCreateCommand(), a.joinTokenListCommand(), a.joinTokenRevokeCommand())
	return cmd
}

// foundingToken is what `tercet cluster token create --founding -o json` prints.
type foundingToken struct {
	Token string `json:"token"`
}

func (a *app) joinTokenCreateCommand() *cobra.Command {
	var c cli.Connection
	var founding bool
	var ttl time.Duration
	cmd := &cobra.Command{
		Use:   "create NODE | create --founding",
		Short: "Create a join token or a founding token",
		Long: `Creates a join token for NODE and prints it once; the cluster stores only its hash. Start NODE with it as
--peer-token, together with --join. The node exchanges it for a certificate, which it then renews by itself.

--founding contacts no server. It prints the token for all nodes that bootstrap one new cluster, also a
single node. Whoever has it can issue certificates for that cluster: keep it secret, and delete it once the
cluster runs.`,
		Example: cli.Examples(`
			tercet cluster token create --founding > founding.token && TERCET_PEER_TOKEN_FILE=founding.token tercet server --node-id n1 --data /var/lib/tercet
			tercet cluster token create n4 --server https://queue-1.example.com:7300
			tercet cluster token create n4 --ttl 10m -o json | jq -r .token`),
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case founding == (len(args) == 1):
				return cli.Usage(errors.New("want the id of a node, or --founding"))
			case founding:
				t := foundingToken{nodecert.NewFounding(time.Now())}
				return a.Printf(t, "%s\n", t.Token)
			case ttl < 0:
				return cli.Usage(fmt.Errorf("--ttl %s: want no negative time", ttl))
			}
			return a.WithClient(&c, func(ctx context.Context, cl *api.Client, args []string) error {
				created, err := cl.CreateJoinToken(ctx, wire.NewJoinToken{Node: args[0], TTLSeconds: int64((ttl + time.Second - 1) / time.Second)})
				if err != nil {
					return err
				}
				a.Note("valid once, for %s, until %s; unless you have added or replaced the node, also run: %s",
					created.Node, created.ExpiresAt.Format(time.RFC3339), shell.Command("tercet cluster add %s", created.Node))
				return a.Printf(created, "%s\n", created.Token)
			})(cmd, args)
		},
	}
	c.Register(cmd)
	cmd.Flags().BoolVar(&founding, "founding", false, "create the token that bootstraps a new cluster")
	cmd.Flags().DurationVar(&ttl, "ttl", 0, "how long the token can be used (default 1h, at most a week)")
	return cmd
}

func (a *app) joinTokenListCommand() *cobra.Command {
	return a.verb("list", "List join tokens, including the last day's used and expired ones", "", `
			tercet cluster token list
			tercet cluster token list --server http://127.0.0.1:7301
			tercet cluster token list -o json | jq -r '.tokens[] | select(.used | not) | .id'`, cobra.NoArgs, nil,
		func(ctx context.Context, cl *api.Client, _ []string) error {
			list, err := cl.JoinTokens(ctx)
			if err != nil {
				return err
			}
			return a.Print(list, func(w io.Writer) error {
				if len(list.Tokens) == 0 {
					a.Note("no join tokens")
					return nil
				}
				rows := [][]string{{"ID", "NODE", "STATE", "EXPIRES"}}
				for _, t := range list.Tokens {
					state := "good"
					switch {
					case t.Used:
						state = "used"
					case time.Now().After(t.ExpiresAt):
						state = "expired"
					}
					rows = append(rows, []string{t.ID, t.Node, state, t.ExpiresAt.Format(time.RFC3339)})
				}
				return cli.Table(w, rows)
			})
		})
}

func (a *app) joinTokenRevokeCommand() *cobra.Command {
	return a.verb("revoke ID...", "Revoke join tokens", `Revokes join tokens by ID. A node that already has its certificate keeps it.`, `
			tercet cluster token revoke 6f1d0c8a2b9e4475
			tercet cluster token revoke 6f1d0c8a2b9e4475 90aa1f4e7c3b2d16
			tercet cluster token list -o json | jq -r '.tokens[].id' | xargs tercet cluster token revoke`, cobra.MinimumNArgs(1), nil,
		func(ctx context.Context, cl *api.Client, args []string) error {
			return eachOf(args, func(id string) error { return cl.RevokeJoinToken(ctx, id) })
		})
}
