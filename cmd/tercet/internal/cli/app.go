// Package cli is what all commands of tercet share: the streams, output formats, exit codes, settings from the environment
// and the configuration file, and the connection to a cluster.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// App is what every command shares: the streams, the signals, and the flags of the root.
type App struct {
	In       io.Reader
	Out, Err io.Writer
	Signals  <-chan os.Signal
	Getenv   func(string) (string, bool)

	// Version is the version of the binary.
	Version string

	Output OutputFormat
	// notes keeps lines on err whole.
	notes sync.Mutex
	// args is the command line.
	args []string
	// root and target serve Targeted.
	root   *cobra.Command
	target atomic.Pointer[target]
}

// New returns an App that reads the process's environment and prints text.
func New(in io.Reader, out, err io.Writer, signals <-chan os.Signal) *App {
	return &App{In: in, Out: out, Err: err, Signals: signals, Getenv: os.LookupEnv, Output: OutputText}
}

// InImage reports whether the program runs in its container image.
func (a *App) InImage() bool {
	_, set := a.Getenv("TERCET_IN_IMAGE")
	return set
}

// Run executes one command line and returns the exit code.
func (a *App) Run(root *cobra.Command, args []string) int {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	a.args = args
	root.SetArgs(args)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return ExitOK
	}
	text := a.Targeted(Describe(err))
	if cmd != nil {
		text = locateSettings(cmd.Flags(), text)
	}
	fmt.Fprintln(a.Err, ErrorPrefix+text)
	if ExitCode(err) == ExitUsage && cmd != nil {
		fmt.Fprintf(a.Err, "Try: %s --help\n", cmd.CommandPath())
	}
	return ExitCode(err)
}

// The groups under which the root's help lists the commands.
const (
	GroupStart    = "start"
	GroupRun      = "run"
	GroupEveryday = "everyday"
	GroupManage   = "manage"
	GroupCluster  = "cluster"
	GroupDiagnose = "diagnose"
	GroupSetup    = "setup"
)

// Root returns the root command with commands below it.
func (a *App) Root(commands ...*cobra.Command) *cobra.Command {
	var version bool
	root := &cobra.Command{
		Use:   "tercet",
		Short: "A durable message queue on three nodes",
		Long: `Tercet is a durable message queue. A publish is acknowledged once the message is on disk in every in-sync
zone. Independent consumer groups then lease, retry and acknowledge it.

Data goes to stdout, everything else to stderr. Every command takes -o json.

Exit codes: 0 ok, 1 failure, 2 usage, 3 not found, 4 failed precondition, 5 unavailable, 6 outcome
unknown (the request may have been carried out).`,
		Example: Examples(`
			tercet dev
			tercet send orders '{"id": 1}'
			tercet receive orders --group billing --ack`),
		Args:          cobra.NoArgs,
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if version {
				return a.PrintVersion()
			}
			return cmd.Help()
		},
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			_, own, _ := cmd.Root().Find(a.args) // it has found cmd before
			if err := refuseRepeatedFlags(cmd, own); err != nil {
				return err
			}
			a.warnOfEmptyFlags(cmd)
			return a.prepare(cmd)
		},
	}
	root.SetIn(a.In)
	root.SetOut(a.Out)
	root.SetErr(a.Err)
	root.SetFlagErrorFunc(func(_ *cobra.Command, err error) error {
		if bad, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
			err = fmt.Errorf("--%s %w", bad.GetFlag().Name, badValue(bad.GetFlag(), bad.GetValue(), bad.Unwrap()))
		}
		return usageError{err}
	})
	root.CompletionOptions.DisableDefaultCmd = true
	root.Flags().BoolVarP(&version, "version", "v", false, "print the version")
	root.PersistentFlags().VarP(&a.Output, "output", "o", "output format: text, or json with one value per line")
	root.AddGroup(
		&cobra.Group{ID: GroupStart, Title: "Start here:"},
		&cobra.Group{ID: GroupEveryday, Title: "Send and receive:"},
		&cobra.Group{ID: GroupManage, Title: "Topics, groups and messages:"},
		&cobra.Group{ID: GroupRun, Title: "Run in production:"},
		&cobra.Group{ID: GroupCluster, Title: "Cluster:"},
		&cobra.Group{ID: GroupDiagnose, Title: "Diagnose:"},
		&cobra.Group{ID: GroupSetup, Title: "Set up the CLI:"},
	)
	root.AddCommand(commands...)
	helpByDefault(root)
	asUsage(root)
	a.root = root
	return root
}

// prepare lays environment and configuration file under the flags that the command line did not set.
func (a *App) prepare(cmd *cobra.Command) error {
	covered := func(f *pflag.Flag) bool {
		// A script's flags for one call (--force, --max) are its own affair; what says where the servers are
		// and how a node is set up may come from the surroundings.
		return cmd.Annotations[AnnotationNode] != "" || cmd.InheritedFlags().Lookup(f.Name) != nil ||
			clientFlags[f.Name] && cmd.Annotations[AnnotationCommandLine] == ""
	}
	file := ""
	if f := cmd.Flags().Lookup("config"); f != nil {
		if err := fromEnvironment(f, a.Getenv); err != nil {
			return usageError{err}
		}
		file = f.Value.String()
	}
	if err := Overlay(cmd.Flags(), covered, a.Getenv, file); err != nil {
		return usageError{err}
	}
	return nil
}

// AnnotationNode marks the commands that run nodes: all their flags may come from environment and file.
const AnnotationNode = "node"

// AnnotationCommandLine marks the commands whose flags come from the command line alone: a load test must not hit a
// cluster because a variable happens to name it.
const AnnotationCommandLine = "command line"

// clientFlags are those of client commands that may come from the environment.
var clientFlags = map[string]bool{"server": true, "timeout": true, "token-file": true, "ca": true, "cert": true, "key": true, "region": true, "failover": true}

// otherNames are what other queues call a command.
var otherNames = map[string][]string{
	"tercet send":    {"publish", "produce", "push", "enqueue", "add"},
	"tercet receive": {"consume", "subscribe", "pull", "poll", "read"},
	"tercet ack":     {"acknowledge", "delete", "done"},
	"tercet release": {"nack"},
	"tercet dev":     {"start", "run", "up"},
	"tercet server":  {"serve", "node"},
	"tercet cluster": {"status", "nodes", "members"},
	"tercet topic":   {"queue", "stream"},
	"tercet parked":  {"dlq", "dead", "redrive"},
}

// helpByDefault makes the commands below c that only group subcommands print their help, and refuse unknown subcommands.
func helpByDefault(c *cobra.Command) {
	for _, child := range c.Commands() {
		if !child.Runnable() {
			child.Args = cobra.NoArgs
			child.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
		}
		helpByDefault(child)
	}
}

// asUsage makes wrong arguments exit with the usage code and say what would be right, for all commands below c.
func asUsage(c *cobra.Command) {
	c.SuggestionsMinimumDistance = 2
	c.SuggestFor = otherNames[c.CommandPath()]
	if args := c.Args; args != nil {
		c.Args = func(cmd *cobra.Command, given []string) error {
			err := args(cmd, given)
			if err == nil {
				return nil
			}
			if !cmd.HasSubCommands() {
				return usageError{fmt.Errorf("%w\nusage: %s", err, cmd.UseLine())}
			}
			if like := cmd.SuggestionsFor(given[0]); len(like) > 0 {
				return usageError{fmt.Errorf("%w; did you mean %s?", err, strings.Join(like, " or "))}
			}
			return usageError{err}
		}
	}
	for _, child := range c.Commands() {
		asUsage(child)
	}
}

// Examples formats the example block of a help page: its lines without the source's indentation.
func Examples(block string) string {
	var b strings.Builder
	for line := range strings.Lines(strings.Trim(block, "\n")) {
		b.WriteString("  ")
		b.WriteString(strings.TrimLeft(line, "\t"))
	}
	return b.String()
}
