// Package devcmd is `tercet dev`, which runs clusters and an application or a worker on this machine.
package devcmd

import (
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

type app struct{ *cli.App }

// Command returns `tercet dev`.
func Command(shared *cli.App) *cobra.Command { return (&app{shared}).devCommand() }
