package devcmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

func TestDevRefusesCellsThatCannotWork(t *testing.T) {
	data := t.TempDir()
	if err := os.Mkdir(filepath.Join(data, "cell-1"), 0o700); err != nil {
		t.Fatal(err)
	}
	for line, says := range map[string]string{
		"--cells 0":                     "at least 1",
		"--cells 2 --regions iad1,cle1": "--regions",
		"--regions iad1,cle1":           "holds 2 cells",
		"--cells 11":                    "port 7401",
		"--cells 2 --valkey-port 7312":  "port 7312",
		"--cells 9223372036854775807":   "65535",
	} {
		if code, _, stderr := invoke("", append([]string{"dev", "--data", data}, strings.Fields(line)...)...); code != cli.ExitUsage || !strings.Contains(stderr, says) {
			t.Errorf("%s: exit %d, %s", line, code, stderr)
		}
	}
}
