// Package clientcmd holds the commands that call a cluster over HTTP.
package clientcmd

import (
	"bytes"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/userfile"
)

// app is the receiver of this package's commands.
type app struct{ *cli.App }

// Commands returns the commands. offline are the subcommands of `tercet cluster` that work on a data directory instead.
func Commands(shared *cli.App, offline ...*cobra.Command) []*cobra.Command {
	a := &app{shared}
	commands := []*cobra.Command{
		a.sendCommand(), a.receiveCommand(), a.ackCommand(), a.releaseCommand(), a.extendCommand(), a.peekCommand(), a.tailCommand(),
		a.topicCommand(), a.groupCommand(), a.keyCommand(), a.messageCommand(), a.jobCommand(), a.parkedCommand(), a.subscriptionCommand(), a.scheduleCommand(), a.applyCommand(),
		a.clusterCommand(offline), a.cellCommand(), a.regionCommand(), a.tokenCommand(), a.userCommand(), a.doctorCommand(), a.jobsCommand(), a.debugCommand(),
		a.contextCommand(), a.previewCommand(),
	}
	for _, cmd := range commands {
		a.addCompletion(cmd)
	}
	return commands
}

// readSecret reads a token or password from a file, or from stdin for -.
func (a *app) readSecret(ctx context.Context, file string) (string, error) {
	if file != "-" {
		return userfile.Secret(file)
	}
	data, err := a.ReadAll(ctx, userfile.BytesMax+1)
	if err == nil {
		data, err = userfile.ReadAll("stdin", bytes.NewReader(data))
	}
	if err != nil {
		return "", err
	}
	return userfile.ParseSecret("stdin", data)
}

// readPEM reads certificates or a key to be sent as a JSON string.
func readPEM(file string) (string, error) {
	text, err := userfile.PEM(file)
	return strings.TrimRight(string(text), "\r\n"), err
}
