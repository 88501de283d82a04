package main

import (
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/backupcmd"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd"
	"tercet.dev/tercet/cmd/tercet/internal/bridgecmd"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clientcmd"
	"tercet.dev/tercet/cmd/tercet/internal/connectcmd"
	"tercet.dev/tercet/cmd/tercet/internal/devcmd"
	"tercet.dev/tercet/cmd/tercet/internal/gatewaycmd"
	"tercet.dev/tercet/cmd/tercet/internal/initcmd"
	"tercet.dev/tercet/cmd/tercet/internal/process"
	"tercet.dev/tercet/cmd/tercet/internal/servercmd"
	"tercet.dev/tercet/cmd/tercet/internal/setupcmd"
)

type app struct{ *process.App }

func newApp(in io.Reader, out, err io.Writer, signals <-chan os.Signal) *app {
	a := cli.New(in, out, err, signals)
	a.Version = version
	return &app{&process.App{App: a}}
}

func (a *app) run(args []string) int {
	defer func() { a.Log.Close() }()
	return a.Run(a.root(), args)
}

func (a *app) root() *cobra.Command { return a.Root(a.commands()...) }

func (a *app) commands() []*cobra.Command {
	shared := a.App.App
	return slices.Concat(
		setupcmd.Extend(shared, clientcmd.Commands(shared, a.clusterRecoverCommand())),
		servercmd.Commands(a.App),
		bridgecmd.Commands(a.App),
		[]*cobra.Command{
			initcmd.Command(shared), devcmd.Command(shared), gatewaycmd.Command(a.App), backupcmd.Command(shared),
			connectcmd.Command(a.App),
			benchcmd.Command(shared), a.walCommand(), a.rolloutCommand(), a.versionCommand(), a.CompletionCommand(),
		},
	)
}
