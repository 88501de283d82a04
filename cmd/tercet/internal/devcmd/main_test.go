package devcmd

import (
	"io"
	"os"
	"testing"

	"github.com/spf13/cobra"
	"go.uber.org/goleak"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
)

func TestMain(m *testing.M) {
	// A command that starts servers starts its own binary, and under test that is this one: it must not run the tests
	// again, and those start servers.
	if len(os.Args) > 1 && os.Args[1] == "server" {
		os.Exit(cli.ExitFailure)
	}
	goleak.VerifyTestMain(m)
}

func newApp(in io.Reader, out, err io.Writer, signals <-chan os.Signal) *app {
	return &app{cli.New(in, out, err, signals)}
}

// invoke runs one command line in process.
func invoke(stdin string, args ...string) (code int, stdout, stderr string) {
	return clitest.Invoke(func(a *cli.App) []*cobra.Command { return []*cobra.Command{Command(a)} }, stdin, args...)
}
