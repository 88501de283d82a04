package backupcmd

import (
	"fmt"

	"filippo.io/age"
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/host/keyfile"
)

type identityFiles []string

func (f *identityFiles) register(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar((*[]string)(f), "identity", nil, "`file` with age private keys, for encrypted backups; repeat it for several")
}

func (f *identityFiles) read() ([]age.Identity, error) {
	_, all, err := keyfile.Read(*f)
	if err != nil {
		return nil, cli.Usage(fmt.Errorf("--identity: %w", err))
	}
	return all, nil
}
