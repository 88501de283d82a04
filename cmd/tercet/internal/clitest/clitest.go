// Package clitest runs commands in the test's process.
package clitest

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/userfile"
)

// Commands builds the commands under test.
type Commands func(*cli.App) []*cobra.Command

// Invoke runs one command line with an empty environment.
func Invoke(commands Commands, stdin string, args ...string) (code int, stdout, stderr string) {
	var out, err Buffer
	a := cli.New(strings.NewReader(stdin), &out, &err, nil)
	a.Getenv = func(string) (string, bool) { return "", false }
	code = a.Run(a.Root(commands(a)...), args)
	return code, out.String(), err.String()
}

// Await waits for a condition.
func Await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for timeout := time.After(2 * time.Minute); !holds(); {
		select {
		case <-tick.C:
		case <-timeout:
			t.Fatalf("waited in vain for %s", what)
		}
	}
}

// Buffer is a goroutine-safe buffer.
type Buffer struct {
	mu sync.Mutex
	b  strings.Builder
}

func (w *Buffer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.b.Write(p)
}

func (w *Buffer) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.b.String()
}

// File writes a temporary file and returns its name.
func File(t *testing.T, content string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// UTF16 returns text as Windows PowerShell saves it.
func UTF16(text string) string {
	var out []byte
	for _, unit := range utf16.Encode([]rune(userfile.BOM + text)) {
		out = binary.LittleEndian.AppendUint16(out, unit)
	}
	return string(out)
}
