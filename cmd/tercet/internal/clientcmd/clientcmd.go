// Package clientcmd holds the commands that call a cluster over HTTP.
package clientcmd

import (
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

// app is the receiver of this package's commands.
type app struct{ *cli.App }

// Commands returns the commands. offline are the subcommands of `tercet cluster` that work on a data directory instead.
func Commands(shared *cli.App, offline ...*cobra.Command) []*cobra.Command {
	a := &app{shared}
	return []*cobra.Command{
		a.sendCommand(), a.receiveCommand(), a.ackCommand(), a.releaseCommand(), a.extendCommand(), a.peekCommand(), a.tailCommand(),
		a.topicCommand(), a.groupCommand(), a.messageCommand(), a.parkedCommand(), a.subscriptionCommand(), a.applyCommand(),
		a.clusterCommand(offline), a.tokenCommand(), a.userCommand(),
	}
}
