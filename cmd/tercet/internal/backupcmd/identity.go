package backupcmd

import (
	"bytes"
	"fmt"
	"os"

	"filippo.io/age"
	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

type identityFiles []string

func (f *identityFiles) register(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar((*[]string)(f), "identity", nil, "`file` with age private keys, for encrypted backups; repeat it for several")
}

func (f *identityFiles) read() (all []age.Identity, err error) {
	for _, path := range *f {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, cli.Usage(fmt.Errorf("--identity: %w", err))
		}
		identities, err := age.ParseIdentities(bytes.NewReader(text))
		if err != nil {
			return nil, cli.Usage(fmt.Errorf("--identity %s: want a file written by age-keygen: %w", path, err))
		}
		all = append(all, identities...)
	}
	return all, nil
}
