package setupcmd

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/cmd/tercet/internal/host/clusterdir"
)

// A directory belongs to a cluster whose hosts are all down. Host N is $N in a command, and the directory is $DIR.
type directory struct {
	*testing.T
	path, network string
}

func (d directory) run(line string) (code int, output string) {
	line = os.Expand(line, func(name string) string {
		if name == "DIR" {
			return d.path
		}
		return d.network + name
	})
	code, stdout, stderr := clitest.Invoke(func(a *cli.App) []*cobra.Command {
		a.Getenv = func(name string) (string, bool) {
			if name != "HOME" {
				return "", false
			}
			return filepath.Dir(d.path), true
		}
		cluster := &cobra.Command{Use: "cluster"}
		cluster.AddCommand(&cobra.Command{Use: "replace", Run: func(*cobra.Command, []string) {}})
		return Extend(a, []*cobra.Command{cluster})
	}, "", strings.Fields("cluster "+line)...)
	return code, strings.ReplaceAll(stdout+stderr, d.network, "$")
}

func (d directory) must(line string) {
	d.Helper()
	if code, output := d.run(line); code != 0 {
		d.Fatalf("%s: %s", line, output)
	}
}

func (d directory) open() *clusterdir.Dir {
	d.Helper()
	dir, err := clusterdir.Open(d.path)
	d.check(err)
	return dir
}

func (d directory) check(err error) {
	d.Helper()
	if err != nil {
		d.Fatal(err)
	}
}

// finish and replace do to the directory what those commands do when the cluster answers.
func (d directory) finish() {
	dir := d.open()
	dir.Finished = true
	d.check(dir.Save())
	d.check(dir.DeleteUsed())
}

func (d directory) replace() {
	founding, err := os.ReadFile(filepath.Join(d.path, "pending/founding.token"))
	d.check(err)
	d.finish()
	dir := d.open()
	n := dir.Nodes[1]
	n.Generation++
	d.check(dir.SetNode(n))
	d.check(dir.WriteBundle(n, strings.TrimSpace(string(founding))))
}

const (
	initLine    = "init $DIR $1 $2 $3"
	restoreLine = "restore $DIR $4 $5 $6 --old-hosts-gone"
	changeLine  = "change $DIR --backup-keep 1 --tls-name lb"
	cancel      = "restore $DIR --cancel --new-hosts-gone"
)

// An outcome is a command's exit code, the next state, and a text in its output.
type outcome struct {
	code  int
	state clusterdir.State
	text  string
}

// The commands package of test/deploy runs finish and replace against real nodes.
func TestEveryCommandInEveryState(t *testing.T) {
	const (
		founding, running, joining = clusterdir.Founding, clusterdir.Running, clusterdir.Joining
		restoring, restored        = clusterdir.Restoring, clusterdir.Restored
		refused, unavailable       = cli.ExitPrecondition, cli.ExitUnavailable
		nothing, oldHosts, wayBack = "no unfinished restore", "old hosts again: $1, $2, $3", "to return to the cluster on $1, $2, $3"
	)
	commands := []string{initLine, "renew $DIR", "change $DIR --new-backup-key", restoreLine, cancel}
	for name, c := range map[string]struct {
		reach    func(directory)
		state    clusterdir.State
		outcomes [5]outcome
	}{
		"founding": {func(directory) {}, founding, [...]outcome{
			{0, founding, "n1.bundle"}, {refused, founding, "cluster finish"}, {refused, founding, "cluster finish"},
			{0, restoring, wayBack}, {refused, founding, nothing},
		}},
		"running": {directory.finish, running, [...]outcome{
			{0, running, "already exists"}, {0, running, "n1.bundle"}, {0, running, "--new-backup-key ("},
			{0, restoring, wayBack}, {refused, running, nothing},
		}},
		"with a change that was never installed": {func(d directory) { d.finish(); d.must(changeLine) }, running, [...]outcome{
			{refused, running, "--backup-keep"}, {0, running, "  --backup-keep 1 ("}, {0, running, "  --tls-name lb ("},
			{0, restoring, wayBack}, {refused, running, nothing},
		}},
		"joining": {directory.replace, joining, [...]outcome{
			{refused, joining, "the hosts"}, {0, joining, "n2 is still to be set up"}, {0, joining, "cluster finish"},
			{0, restoring, wayBack}, {refused, joining, nothing},
		}},
		"restoring": {func(d directory) { d.finish(); d.must(restoreLine) }, restoring, [...]outcome{
			{refused, restoring, "the hosts"}, {0, restoring, wayBack}, {0, restoring, wayBack},
			{0, restoring, wayBack}, {0, running, oldHosts},
		}},
		"restoring since founding": {func(d directory) { d.must(restoreLine) }, restoring, [...]outcome{
			{refused, restoring, "the hosts"}, {0, restoring, wayBack}, {0, restoring, wayBack},
			{0, restoring, wayBack}, {0, founding, "repeat `tercet cluster init`"},
		}},
		"restored": {func(d directory) { d.finish(); d.must(restoreLine); d.finish() }, restored, [...]outcome{
			{refused, restored, "the hosts"}, {0, restored, "ssh $4"}, {0, restored, "cluster finish"},
			{0, restoring, "to return to the cluster on $4, $5, $6"}, {0, running, oldHosts},
		}},
	} {
		want := map[string]outcome{
			"finish $DIR --wait 0s":    {unavailable, c.state, "not all nodes are in sync"},
			"restore $DIR --cancel":    {refused, c.state, ""},
			"restore $DIR $4 $5 $6":    {refused, c.state, "--old-hosts-gone"},
			"replace n4 --dir $DIR":    {cli.ExitNotFound, c.state, "no node"},
			"restore $DIR $4 --cancel": {cli.ExitUsage, c.state, "only DIR"},
		}
		for i, line := range commands {
			want[line] = c.outcomes[i]
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for line, want := range want {
				d := directory{t, filepath.Join(t.TempDir(), "prod"), fmt.Sprintf("127.%d.%d.", 1+rand.N(250), rand.N(250))}
				d.must(initLine)
				c.reach(d)
				if got := d.open().State(); got != c.state {
					t.Fatalf("the state is %s", got)
				}
				code, output := d.run(line)
				if got := d.open().State(); code != want.code || got != want.state || !strings.Contains(output, want.text) {
					t.Errorf("%s: exit code %d, state %s; want %+v:\n%s", line, code, got, want, output)
				}
			}
		})
	}
}
