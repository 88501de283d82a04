package servercmd

import (
	"io"
	"os"
	"testing"

	"github.com/spf13/cobra"
	"go.uber.org/goleak"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/cmd/tercet/internal/process"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func newApp(in io.Reader, out, err io.Writer, signals <-chan os.Signal) *app {
	return &app{&process.App{App: cli.New(in, out, err, signals)}}
}

// invoke runs one command line in process.
func invoke(stdin string, args ...string) (code int, stdout, stderr string) {
	return clitest.Invoke(func(a *cli.App) []*cobra.Command { return Commands(&process.App{App: a}) }, stdin, args...)
}
