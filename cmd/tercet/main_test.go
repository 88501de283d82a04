package main

import (
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"go.uber.org/goleak"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/cmd/tercet/internal/process"
)

func TestMain(m *testing.M) {
	// A command that starts servers starts its own binary, and under test that is this one: it must not run the tests
	// again, and those start servers.
	if len(os.Args) > 1 && os.Args[1] == "server" {
		os.Exit(cli.ExitFailure)
	}
	goleak.VerifyTestMain(m)
}

// TestCommandOf: only a server runs its program once more to widen its timer slack, and only a reader of logs is ended by any signal.
func TestCommandOf(t *testing.T) {
	for args, want := range map[string]string{
		"server": "server", "server --node-id n1": "server", "--log-level=debug server": "server", "wal verify --data d": "wal",
		"": "", "dev": "dev", "send server": "send", "help server": "help", "--help": "",
	} {
		if got := commandOf(strings.Fields(args)); got != want {
			t.Errorf("%q: %q", args, got)
		}
	}
}

// invoke runs one command line in process.
func invoke(stdin string, args ...string) (code int, stdout, stderr string) {
	return clitest.Invoke(func(a *cli.App) []*cobra.Command { return (&app{&process.App{App: a}}).commands() }, stdin, args...)
}

func TestVersionFlag(t *testing.T) {
	for _, format := range []string{"text", "json"} {
		if got, want := mustInvoke(t, "--version", "-o", format), mustInvoke(t, "version", "-o", format); got != want || !strings.Contains(got, runtime.Version()) {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
