package clientcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server/api"
)

func (a *app) contextCommand() *cobra.Command {
	cmd := a.noun("context", "Save connection settings under a name and switch between clusters", `
			tercet context set prod --server https://queue.example.com:7300 --token-file ~/prod.token
			tercet context use prod
			tercet topic list --context staging`,
		a.contextSetCommand(), a.contextListCommand(),
		a.contextEdit("use NAME", "Make a context the current one", `
			tercet context use prod
			tercet context use staging && tercet topic list
			tercet context use local`, cobra.ExactArgs(1),
			func(all *cli.Contexts, args []string) error {
				all.Current = args[0]
				_, err := all.Get(args[0])
				return err
			}),
		a.contextEdit("unset", "Use no context: commands go to the nodes of tercet dev again", `
			tercet context unset
			tercet context unset && tercet topic list
			tercet context unset && tercet context list`, cobra.NoArgs,
			func(all *cli.Contexts, _ []string) error {
				all.Current = ""
				return nil
			}),
		a.contextEdit("delete NAME", "Delete a context", `
			tercet context delete staging
			tercet context delete prod && tercet context list
			tercet context delete local`, cobra.ExactArgs(1),
			func(all *cli.Contexts, args []string) error {
				_, err := all.Get(args[0])
				delete(all.ByName, args[0])
				if all.Current == args[0] {
					all.Current = ""
				}
				return err
			}),
	)
	cmd.GroupID = cli.GroupSetup
	cmd.Long = `A context stores --server, --token-file, --ca, --cert, --key, --region and --failover under a name, in
~/.config/tercet/contexts.yaml (or below XDG_CONFIG_HOME).

A command uses the context that --context names. Without that flag it uses TERCET_CONTEXT or the current
context, unless --server or TERCET_SERVER is set.`
	return cmd
}

// contextEdit returns a command that changes the file of contexts. If edit fails, the file stays as it is.
func (a *app) contextEdit(use, short, example string, args cobra.PositionalArgs, edit func(*cli.Contexts, []string) error) *cobra.Command {
	return &cobra.Command{
		Use: use, Short: short, Example: cli.Examples(example), Args: args, ValidArgsFunction: a.completeContexts,
		Annotations: map[string]string{cli.AnnotationCommandLine: "all"},
		RunE: func(_ *cobra.Command, args []string) error {
			all, err := a.LoadContexts()
			if err != nil {
				return err
			}
			if err := edit(all, args); err != nil {
				return err
			}
			if err := all.Save(); err != nil {
				return err
			}
			a.Note("current context: %s", cmp.Or(all.Current, "none (select one with tercet context use NAME)"))
			a.noteContextOverride()
			return nil
		},
	}
}

// noteContextOverride says when the environment takes precedence over the current context.
func (a *app) noteContextOverride() {
	for _, name := range []string{"TERCET_SERVER", "TERCET_CONTEXT"} {
		if value, _ := a.Getenv(name); value != "" {
			a.Note("%s is set and takes precedence over the current context", name)
			return
		}
	}
}

func (a *app) contextSetCommand() *cobra.Command {
	var cmd *cobra.Command
	var given cli.Context
	cmd = a.contextEdit("set NAME", "Create or change a context", `
			tercet context set prod --server https://q1.example.com:7300,https://q2.example.com:7300 --token-file ~/prod.token
			tercet context set prod --ca ./ca.pem
			tercet context set local --server http://127.0.0.1:7311`, cobra.ExactArgs(1),
		func(all *cli.Contexts, args []string) error {
			if !plainName.MatchString(args[0]) {
				return cli.Usage(fmt.Errorf("context name %q: want letters, digits and _ . : @ / + -", args[0]))
			}
			c := all.ByName[args[0]]
			if cmd.Flags().Changed("server") {
				c.Servers = given.Servers
			}
			if _, err := api.New(api.Options{Servers: c.Servers}); err != nil {
				return cli.Usage(fmt.Errorf("--server: %w", err))
			}
			if cmd.Flags().Changed("region") {
				c.Region = given.Region
			}
			if cmd.Flags().Changed("failover") {
				c.Failover = given.Failover
			}
			if len(c.Failover) > 0 && c.Region == "" {
				return cli.Usage(errors.New("--failover needs --region, the region of --server"))
			}
			if _, err := api.New(api.Options{Servers: c.Servers, Failover: c.Failover}); err != nil {
				return cli.Usage(err)
			}
			for _, f := range []struct {
				flag, file string
				to         *string
			}{{"token-file", given.TokenFile, &c.TokenFile}, {"ca", given.CA, &c.CA}, {"cert", given.Cert, &c.Cert}, {"key", given.Key, &c.Key}} {
				if !cmd.Flags().Changed(f.flag) {
					continue
				}
				var err error
				if *f.to, err = absoluteFile(f.file); err != nil {
					return cli.Usage(fmt.Errorf("--%s: %w", f.flag, err))
				}
			}
			all.ByName[args[0]] = c
			return nil
		})
	cmd.Long = `Creates a context, or changes the settings that you name. An empty value removes a setting. Files are
stored by absolute path and read on each use; the token itself is not copied.`
	f := cmd.Flags()
	f.StringSliceVar(&given.Servers, "server", nil, "base `URLs` of the cluster's nodes (required for a new context)")
	f.StringVar(&given.TokenFile, "token-file", "", "`file` with the token")
	f.StringVar(&given.CA, "ca", "", "PEM `file` with the CAs of https servers")
	f.StringVar(&given.Cert, "cert", "", "PEM `file` with a client certificate")
	f.StringVar(&given.Key, "key", "", "PEM `file` with its private key")
	f.StringVar(&given.Region, "region", "", "home region `code` of published messages")
	f.StringSliceVar(&given.Failover, "failover", nil, "base `URLs` of neighbouring regions' nodes, for publishes while the cluster is unavailable")
	cli.HandlesEmpty(f, "token-file", "ca", "cert", "key", "region", "failover")
	return cmd
}

// absoluteFile returns the path of an existing file that holds in any working directory. An empty name stays empty.
func absoluteFile(name string) (string, error) {
	if name == "" {
		return "", nil
	}
	if _, err := os.Stat(name); err != nil {
		return "", err
	}
	return filepath.Abs(name)
}

// listedContext is what `tercet context list -o json` prints for a context.
type listedContext struct {
	Name    string `json:"name"`
	Current bool   `json:"current"`
	cli.Context
}

func (a *app) contextListCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the contexts; * marks the current one",
		Example: cli.Examples(`
			tercet context list
			tercet context list -o json
			tercet context list -o json | jq -r 'select(.current) | .name'`),
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			all, err := a.LoadContexts()
			if err != nil {
				return err
			}
			var list []listedContext
			for _, name := range all.Names() {
				list = append(list, listedContext{name, name == all.Current, all.ByName[name]})
			}
			if len(list) == 0 {
				a.Note("no contexts; create one with tercet context set NAME --server URL")
				return nil
			}
			a.noteContextOverride()
			return printEach(a, list, func(w io.Writer, list []listedContext) error {
				rows := [][]string{{"", "NAME", "SERVER", "TOKEN FILE", "CA", "CERT"}}
				for _, c := range list {
					mark := ""
					if c.Current {
						mark = "*"
					}
					rows = append(rows, []string{mark, c.Name, strings.Join(c.Servers, ","), orDash(c.TokenFile), orDash(c.CA), orDash(c.Cert)})
				}
				return cli.Table(w, rows)
			})
		},
	}
}
