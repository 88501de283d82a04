package main

import (
	"io"
	"os"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

// app is the receiver of this package's commands.
type app struct{ *cli.App }

func newApp(in io.Reader, out, err io.Writer, signals <-chan os.Signal) *app {
	a := cli.New(in, out, err, signals)
	a.Version = version
	return &app{a}
}

// run executes one command line and returns the exit code.
func (a *app) run(args []string) int { return a.Run(a.root(), args) }

// root returns the whole command tree.
func (a *app) root() *cobra.Command {
	return a.Root(
		a.devCommand(), a.serverCommand(), a.gatewayCommand(), a.bridgeCommand(),
		a.sendCommand(), a.receiveCommand(), a.ackCommand(), a.releaseCommand(), a.extendCommand(), a.peekCommand(), a.tailCommand(),
		a.topicCommand(), a.groupCommand(), a.messageCommand(), a.parkedCommand(), a.subscriptionCommand(), a.applyCommand(),
		a.clusterCommand(), a.tokenCommand(), a.userCommand(),
		a.benchCommand(),
		a.walCommand(), a.versionCommand(),
	)
}
