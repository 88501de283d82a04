package cli

import (
	"context"
	"io"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/server/api"
)

// completionTimeout bounds how long a shell waits for names from the cluster.
const completionTimeout = 2 * time.Second

// CompleteFromCluster returns what list finds at the cluster that cmd would call. It never prints an error: that would land in
// the middle of the user's command line.
func (a *App) CompleteFromCluster(cmd *cobra.Command, list func(context.Context, *api.Client) []string) []string {
	if a.prepare(cmd) != nil {
		return nil
	}
	flags := cmd.Flags()
	text := func(name string) string { return flags.Lookup(name).Value.String() }
	c := Connection{
		flags: flags, Timeout: completionTimeout / 2, // long enough to try every node
		context: text("context"), tokenFile: text("token-file"), ca: text("ca"), cert: text("cert"), key: text("key"),
	}
	c.servers, _ = flags.GetStringSlice("server") // Register defines it
	quiet := &App{Err: io.Discard, Getenv: a.Getenv, Version: a.Version}
	cl, err := c.open(quiet)
	if err != nil {
		return nil
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(context.Background(), completionTimeout)
	defer cancel()
	return list(ctx, cl)
}

// CompletionCommand returns `tercet completion`.
func (a *App) CompletionCommand() *cobra.Command {
	var plain bool
	cmd := &cobra.Command{
		Use:     "completion bash|zsh|fish|powershell",
		Short:   "Print a shell completion script",
		GroupID: GroupSetup,
		Long: `Prints a script that completes commands, flags and contexts, and the names of topics, groups and
subscriptions, which it fetches from the cluster. Load it from your shell's startup file. Bash needs the
bash-completion package, and zsh needs compinit.`,
		Example: Examples(`
			source <(tercet completion bash)
			source <(tercet completion zsh)
			tercet completion fish > ~/.config/fish/completions/tercet.fish`),
		ValidArgs: []string{"bash", "zsh", "fish", "powershell"},
		Args:      cobra.MatchAll(cobra.ExactArgs(1), cobra.OnlyValidArgs),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch root, described := cmd.Root(), !plain; {
			case args[0] == "bash":
				return root.GenBashCompletionV2(a.Out, described)
			case args[0] == "fish":
				return root.GenFishCompletion(a.Out, described)
			case args[0] == "zsh" && described:
				return root.GenZshCompletion(a.Out)
			case args[0] == "zsh":
				return root.GenZshCompletionNoDesc(a.Out)
			case described:
				return root.GenPowerShellCompletionWithDesc(a.Out)
			default:
				return root.GenPowerShellCompletion(a.Out)
			}
		},
	}
	cmd.Flags().BoolVar(&plain, "no-descriptions", false, "complete without descriptions")
	return cmd
}
