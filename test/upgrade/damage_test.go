package upgrade

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestDamagedStoreExitsWith4 damages the released data in ways that show while the store opens, during the replay, and at a read.
// systemd restarts the node after any other exit code.
func TestDamagedStoreExitsWith4(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	truncate := func(file string) error { return os.Truncate(file, 100) }
	// flip changes a byte in each KiB from one tenth of the file's size to another.
	flip := func(from, to int) func(string) error {
		return func(file string) error {
			data, err := os.ReadFile(file)
			for i := len(data)*from/10 + 9; i < len(data)*to/10; i += 1 << 10 {
				data[i] ^= 0x55
			}
			return errors.Join(err, os.WriteFile(file, data, 0o600))
		}
	}
	changeOrder := func(file string) error {
		data, err := os.ReadFile(file)
		return errors.Join(err, os.WriteFile(file, bytes.ReplaceAll(data, []byte(orders[7]), bytes.ToUpper([]byte(orders[7]))), 0o600))
	}
	for name, k := range map[string]struct {
		pattern string // usually the largest file that matches is damaged
		damage  func(file string) error
	}{
		"missing table":    {"*.sst", os.Remove},
		"truncated table":  {"*.sst", truncate},
		"table index":      {"*.sst", flip(0, 10)},
		"table rows":       {"*.sst", flip(0, 1)},
		"missing manifest": {"MANIFEST-*", os.Remove},
		"manifest":         {"MANIFEST-*", flip(0, 1)},
		"payload":          {"pack-*", changeOrder},
	} {
		t.Run(name, func(t *testing.T) {
			// With repair, a damaged payload does not stop the node.
			n := harness.New(t, options(1, harness.Binary(t), "--repair="+strconv.FormatBool(name != "payload"))).Nodes[0]
			if err := extract(latest.file(dataFile), n.Data); err != nil {
				t.Fatal(err)
			}
			size := func(file string) int64 {
				info, err := os.Stat(file)
				if err != nil {
					t.Fatal(err)
				}
				return info.Size()
			}
			files, _ := filepath.Glob(filepath.Join(n.Data, "engine", "gen-*", k.pattern))
			switch {
			case len(files) == 0:
				t.Fatalf("the released data has no %s", k.pattern)
			case name == "table rows": // only rows that are read stop a node, and the receive's may be in any table
			case name == "payload": // the first checkpoint has the orders
				files = files[:1]
			default:
				files = []string{slices.MaxFunc(files, func(a, b string) int { return cmp.Compare(size(a), size(b)) })}
			}
			for _, file := range files {
				if err := k.damage(file); err != nil {
					t.Fatal(err)
				}
			}
			n.Start()
			client := n.NewClient()
			defer client.Close()
			harness.Until(t, 30*time.Second, "the node to exit", func() error {
				if !n.Alive() {
					return nil
				}
				_, a := client.Receive(t.Context(), harness.Receive{Topic: "checkpoint-orders", Group: "new", Max: 10})
				return errors.New(a.String())
			})
			if code, _ := n.Process().WaitExit(time.Second); code != 4 || !strings.Contains(n.Process().Log(), "tercet cluster replace") {
				t.Errorf("exit code %d, want 4 and the remedy:\n%s", code, n.Process().Log())
			}
		})
	}
}
