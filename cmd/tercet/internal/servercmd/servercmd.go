// Package servercmd has the commands that run one node: `tercet server`, and its variants for the container images.
package servercmd

import (
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/process"
)

type app struct{ *process.App }

// Commands returns `tercet server`, and in a container image also `tercet standalone` and `tercet valkey-server`.
func Commands(shared *process.App) []*cobra.Command {
	a := &app{shared}
	commands := []*cobra.Command{a.serverCommand(new(serverOptions))}
	if a.InImage() {
		commands = append(commands, a.standaloneCommand(), a.dropInCommand())
	}
	return commands
}
