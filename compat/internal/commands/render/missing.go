package render

import (
	"strings"

	"tercet.dev/tercet/compat/advice"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
)

// Alternative returns what to append to the error for a command or subcommand
// of a feature that Tercet lacks, or "". name is in lower case.
func Alternative(name string) string {
	if text := advice.Missing(name); text != "" {
		return "(" + text + ")"
	}
	return ""
}

// UnknownSubcommand returns the error for a subcommand that a known command lacks.
func UnknownSubcommand(parent string, name []byte) string {
	sub := argv.Clip(name, 128)
	return strings.TrimSpace("ERR unknown subcommand '" + sub + "'. Try " + strings.ToUpper(parent) + " HELP. " + Alternative(parent+"|"+command.Lower(sub)))
}
