package credentials

import (
	"bytes"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"tercet.dev/tercet/raft/access"
)

func TestDamagedFileGivesNoOtherRules(t *testing.T) {
	path := filepath.Join(t.TempDir(), "rules")
	want := access.Rules{Index: 7, Credentials: access.Credentials{
		"<a>":  {Value: []byte("on +get"), Revision: 5},
		"\xff": {Value: []byte("off"), Revision: 6},
	}}
	if err := writeRules(path, want); err != nil {
		t.Fatal(err)
	}
	if got, err := readRules(path); err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("read %v, %v", got, err)
	}
	intact, _ := os.ReadFile(path)
	for i := range intact {
		flipped := bytes.Clone(intact)
		flipped[i] ^= 1
		for _, damaged := range [][]byte{flipped, intact[:i]} {
			os.WriteFile(path, damaged, 0o600)
			if got, err := readRules(path); err == nil {
				t.Errorf("%q is read as %v", damaged, got)
			}
		}
	}
}
