package main

import (
	"io"
	"os"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/backupcmd"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clientcmd"
	"tercet.dev/tercet/cmd/tercet/internal/initcmd"
	"tercet.dev/tercet/cmd/tercet/internal/setupcmd"
	"tercet.dev/tercet/internal/node/logging"
)

type app struct {
	*cli.App
	// log is nil until openLog.
	log *logging.Queue
}

func newApp(in io.Reader, out, err io.Writer, signals <-chan os.Signal) *app {
	a := cli.New(in, out, err, signals)
	a.Version = version
	return &app{App: a}
}

func (a *app) run(args []string) int {
	defer func() { a.log.Close() }()
	return a.Run(a.root(), args)
}

func (a *app) root() *cobra.Command { return a.Root(a.commands()...) }

func (a *app) commands() []*cobra.Command {
	commands := setupcmd.Extend(a.App, clientcmd.Commands(a.App, a.clusterRecoverCommand()))
	if a.InImage() {
		commands = append(commands, a.standaloneCommand(), a.dropInCommand())
	}
	return append(commands,
		initcmd.Command(a.App), a.devCommand(), a.serverCommand(new(serverOptions)), a.gatewayCommand(), a.bridgeCommand(), a.valkeyCommand(),
		backupcmd.Command(a.App), benchcmd.Command(a.App), a.walCommand(), a.rolloutCommand(), a.versionCommand(), a.CompletionCommand(),
	)
}
