//go:build !portable

package containernode

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"tercet.dev/tercet/internal/sys/volume"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

func TestPublishOutlastsAFullDisk(t *testing.T) {
	testenv.Integration(t)
	testenv.Requires(t, "root")
	for name, inodes := range map[string]string{"cannot create": "2", "cannot write": "3"} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := volume.Mount(t.Context(), dir, "-t", "tmpfs", "-o", "size=1,nr_inodes="+inodes, "tercet-test"); err != nil {
				t.Fatal(err)
			}
			defer volume.Unmount(dir)
			spare := filepath.Join(dir, "spare")
			if err := os.WriteFile(spare, []byte("x"), 0o600); err != nil {
				t.Fatal(err)
			}
			file, err := Create(dir)
			if err != nil {
				t.Fatal(err)
			}
			defer file.Close()
			if err := file.Publish(Node{URL: "http://127.0.0.1:7300", Token: "secret"}); !errors.Is(err, syscall.ENOSPC) {
				t.Fatalf("on a full disk: %v", err)
			}
			os.Remove(spare)
			harness.Until(t, startWait*2, "the token", func() error {
				if text, _ := os.ReadFile(link()); !strings.Contains(string(text), "secret") {
					return errors.New("the file has no token")
				}
				return nil
			})
		})
	}
}
