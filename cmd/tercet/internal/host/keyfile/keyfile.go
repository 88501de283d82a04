// Package keyfile reads the files that hold the private keys of encrypted backups.
package keyfile

import (
	"fmt"
	"strings"

	"filippo.io/age"

	"tercet.dev/tercet/internal/input/userfile"
)

// Read returns the keys of all files as the text of one file, and as identities.
func Read(paths []string) (text string, all []age.Identity, _ error) {
	for _, path := range paths {
		content, err := userfile.Read(path)
		if err != nil {
			return "", nil, err
		}
		var keys strings.Builder
		for line := range strings.Lines(string(content)) {
			keys.WriteString(strings.TrimSpace(line) + "\n") // a copy from a password manager may have spaces
		}
		identities, err := age.ParseIdentities(strings.NewReader(keys.String()))
		if err != nil {
			return "", nil, fmt.Errorf("%s: want age private keys, as in backup.key or a file written by age-keygen: %w", path, err)
		}
		text, all = text+keys.String(), append(all, identities...)
	}
	return text, all, nil
}
