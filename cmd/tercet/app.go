package main

import (
	"io"
	"os"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/backupcmd"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clientcmd"
)

type app struct{ *cli.App }

func newApp(in io.Reader, out, err io.Writer, signals <-chan os.Signal) *app {
	a := cli.New(in, out, err, signals)
	a.Version = version
	return &app{a}
}

func (a *app) run(args []string) int { return a.Run(a.root(), args) }

func (a *app) root() *cobra.Command { return a.Root(a.commands()...) }

func (a *app) commands() []*cobra.Command {
	return append(clientcmd.Commands(a.App, a.clusterRecoverCommand()),
		a.devCommand(), a.serverCommand(), a.gatewayCommand(), a.bridgeCommand(), a.valkeyCommand(),
		backupcmd.Command(a.App), benchcmd.Command(a.App), a.walCommand(), a.rolloutCommand(), a.versionCommand(), a.CompletionCommand(),
	)
}
