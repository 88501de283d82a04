package workers

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"tercet.dev/tercet/test/harness"
)

func init() {
	for _, kind := range []string{"sync", "async"} {
		implementations["python-"+kind] = func(t testing.TB) program {
			dir, python := t.TempDir(), filepath.Join(harness.PythonBin(t, "test/python"), "python")
			if err := os.CopyFS(dir, os.DirFS("../python")); err != nil {
				t.Fatal(err)
			}
			if out, err := exec.Command(harness.Binary(t), "init", dir).CombinedOutput(); err != nil {
				t.Fatalf("tercet init: %v\n%s", err, out)
			}
			p := program{
				dir: dir, worker: []string{python, "contract_worker.py", kind}, sender: []string{python, "contract_sender.py", kind},
				frame: "contract_worker.py:", parsesJSON: true, cancels: kind == "async",
			}
			if kind == "sync" {
				p.only = []string{"long-handler", "lost-lease", "concurrency", "failures", "shutdown-timeout", "retried-send", "silent-send",
					"silent-acknowledgement", "first-request-wins", "slow-node", "snoozed-job", "buffer-behind-slow-job"}
			}
			return p
		}
	}
}
