// Package gatewaycmd is `tercet gateway`, which serves the HTTP protocol from a Valkey or Redis server.
package gatewaycmd

import (
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/process"
)

type app struct{ *process.App }

// Command returns `tercet gateway`.
func Command(shared *process.App) *cobra.Command { return (&app{shared}).gatewayCommand() }
