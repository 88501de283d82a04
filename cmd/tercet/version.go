package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/buildinfo"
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
		RunE: func(*cobra.Command, []string) error {
			b := buildinfo.Read(version)
			return a.Print(b, func(w io.Writer) error {
				_, err := fmt.Fprintf(w, "tercet %s (%s, %s)\n", b.Version, b.Go, b.Platform)
				return err
			})
		},
	}
}
