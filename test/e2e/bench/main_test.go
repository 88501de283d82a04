// Package bench tests `tercet bench` on real servers.
package bench

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// A run is one command.
type run struct {
	*testing.T
	*harness.Process
}

func start(t *testing.T, line string, env ...string) run {
	dir := t.TempDir()
	args := append([]string{harness.Binary(t)}, strings.Fields(line)...)
	return run{t, harness.StartProcess(t, filepath.Join(dir, "log"), dir, append(env, "XDG_CONFIG_HOME="+dir, "HOME="+dir), args...)}
}

// Log returns what the command has printed.
func (r run) Log() string { return r.Process.Log() }

// awaitText waits until the command has printed a text.
func (r run) awaitText(text string) {
	r.Helper()
	harness.Until(r.T, time.Minute, text, func() error {
		if !strings.Contains(r.Log(), text) {
			return fmt.Errorf("the output is %q", r.Log())
		}
		return nil
	})
}

// exits checks the exit code, and that the output has each text.
func (r run) exits(want int, texts ...string) run {
	r.Helper()
	if code, err := r.WaitExit(3 * time.Minute); code != want || err != nil {
		r.Fatalf("exit code %d, %v; want %d\n%s", code, err, want, r.Log())
	}
	for _, text := range texts {
		if !strings.Contains(r.Log(), text) {
			r.Errorf("no %q in:\n%s", text, r.Log())
		}
	}
	return r
}

// interrupt is Ctrl-C.
func (r run) interrupt() run {
	r.Helper()
	if err := r.Signal(syscall.SIGINT); err != nil {
		r.Fatal(err)
	}
	return r
}

// inOrder checks that a text has the parts, one after the other.
func inOrder(t *testing.T, text string, parts ...string) {
	t.Helper()
	rest := text
	for _, part := range parts {
		var found bool
		_, rest, found = strings.Cut(rest, part)
		if !found {
			t.Fatalf("no %q in its place in:\n%.20000s", part, text)
		}
	}
}

// report decodes what the command has printed with -o json.
func (r run) report(into any) {
	r.Helper()
	for line := range strings.Lines(r.Log()) {
		if strings.HasPrefix(line, `{"command"`) && json.Unmarshal([]byte(line), into) == nil {
			return
		}
	}
	r.Fatalf("no report in:\n%s", r.Log())
}

func secretFile(t *testing.T, secret string) string {
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte(secret+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func startValkey(t *testing.T, args ...string) *redistest.Server {
	return redistest.StartProgram(t, "valkey-server", args...)
}
