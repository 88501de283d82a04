package clientcmd

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func (a *app) userCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "user",
		Short:   "Manage ACL users of the Valkey port",
		GroupID: cli.GroupCluster,
		Example: cli.Examples(`
			tercet user set --password-file ./alice.password -- alice on '~orders:*' +@stream +@connection -@dangerous +info +role
			tercet user list
			tercet user show alice`),
	}
	cmd.AddCommand(a.userSetCommand(), a.userListCommand(), a.userShowCommand(), a.userDeleteCommand())
	return cmd
}

func (a *app) userSetCommand() *cobra.Command {
	var c cli.Connection
	var passwordFile string
	cmd := &cobra.Command{
		Use:   "set NAME RULE...",
		Short: "Create or replace a user",
		Long: `Creates a user of the Valkey port, or replaces all rules of an existing one. The rules are those of ACL
SETUSER: on, off, ~KEYS, %R~KEYS, &CHANNELS, +COMMAND, +@CATEGORY, nopass, >PASSWORD. --password-file
keeps the password out of the process list and sends only its hash.

Adding users does not turn off access without a password; "tercet user set default off" does.`,
		Example: cli.Examples(`
			tercet user set --password-file ./alice.password -- alice on '~orders:*' +@stream +@connection -@dangerous +info +role
			tercet user set reader on nopass '%R~*' +@read +ping +select +info --server http://127.0.0.1:7301
			tercet user set default off`),
		Args: cobra.MinimumNArgs(2),
		RunE: a.WithClient(&c, func(ctx context.Context, cl *api.Client, args []string) error {
			rules := args[1:]
			if passwordFile != "" {
				password, err := a.readSecret(ctx, passwordFile)
				if err != nil {
					return cli.Usage(fmt.Errorf("--password-file: %w", err))
				}
				rules = append(rules, fmt.Sprintf("#%x", sha256.Sum256([]byte(password))))
			}
			return a.printUser(cl.SetUser(ctx, args[0], rules))
		}),
	}
	c.Register(cmd)
	cmd.Flags().StringVar(&passwordFile, "password-file", "", "`file` with the user's password; - is stdin")
	return cmd
}

func (a *app) printUser(u wire.ACLUser, err error) error {
	if err != nil {
		return err
	}
	return a.Printf(u, "%s\n", strings.Join(u.Rules, " "))
}

func (a *app) userListCommand() *cobra.Command {
	return a.verb("list", "List the users of the Valkey port", "", `
			tercet user list
			tercet user list --server http://127.0.0.1:7301
			tercet user list -o json | jq -r '.users[].name'`, cobra.NoArgs, nil,
		func(ctx context.Context, cl *api.Client, _ []string) error {
			list, err := cl.Users(ctx)
			if err != nil {
				return err
			}
			return a.Print(list, func(w io.Writer) error {
				if len(list.Users) == 0 {
					a.Note("no users: local clients can connect without a password")
					return nil
				}
				rows := [][]string{{"NAME", "RULES"}}
				for _, u := range list.Users {
					rows = append(rows, []string{u.Name, strings.Join(u.Rules, " ")})
				}
				return cli.Table(w, rows)
			})
		})
}

func (a *app) userShowCommand() *cobra.Command {
	return a.verb("show NAME", "Show a user's rules", "", `
			tercet user show alice
			tercet user show alice -o json
			tercet user show default --server http://127.0.0.1:7301`, cobra.ExactArgs(1), nil,
		func(ctx context.Context, cl *api.Client, args []string) error {
			return a.printUser(cl.User(ctx, args[0]))
		})
}

func (a *app) userDeleteCommand() *cobra.Command {
	return a.verb("delete NAME...", "Delete users", `Deletes users and disconnects their clients. The default user cannot be deleted; disable it with "tercet
user set default off".`, `
			tercet user delete alice
			tercet user delete alice bob
			tercet user delete alice --server http://127.0.0.1:7301`, cobra.MinimumNArgs(1), nil,
		func(ctx context.Context, cl *api.Client, args []string) error {
			return eachOf(args, func(name string) error { return cl.DeleteUser(ctx, name) })
		})
}
