package main

import (
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

func (a *app) versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "version",
		Short:   "Print the version of this binary",
		GroupID: cli.GroupDiagnose,
		Example: cli.Examples(`
			tercet version
			tercet version -o json
			tercet version -o json | jq -r .version`),
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return a.PrintVersion() },
	}
}
