// Package bridgecmd has the commands that copy from one server to another: `tercet bridge` and `tercet valkey copy`.
package bridgecmd

import (
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/process"
)

type app struct{ *process.App }

// Commands returns `tercet bridge` and `tercet valkey`.
func Commands(shared *process.App) []*cobra.Command {
	a := &app{shared}
	return []*cobra.Command{a.bridgeCommand(), a.valkeyCommand()}
}
