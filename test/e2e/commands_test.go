package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"tercet.dev/tercet/test/harness"
)

// TestCommands runs the scripts in testdata/script against a real cluster: what the manual shows, and what scripts
// rely on. Each gets the addresses of the nodes in its environment ($LEADER, $FOLLOWER, $TERCET_SERVER) and a
// topic name of its own in $TOPIC. Beside the usual commands there is `until PATTERN COMMAND…`, which runs a command until it
// prints what is said, since a busy machine has elections, and zones that are away for a moment.
func TestCommands(t *testing.T) {
	c := harness.Start(t, harness.Options{Args: []string{"--zone-timeout", "1m"}}) // no zone is dropped because the machine stood still
	followers, leader := c.Followers()
	bin := t.TempDir()
	if err := os.Symlink(harness.Binary(t), filepath.Join(bin, "tercet")); err != nil {
		t.Fatal(err)
	}
	testscript.Run(t, testscript.Params{
		Dir:  filepath.Join("testdata", "script"),
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"until": until},
		Setup: func(env *testscript.Env) error {
			env.Setenv("PATH", bin+string(os.PathListSeparator)+env.Getenv("PATH"))
			env.Setenv("LEADER", leader.URL())
			env.Setenv("FOLLOWER", followers[0].URL())
			env.Setenv("LEADER_ID", leader.ID)
			env.Setenv("FOLLOWER_ID", followers[0].ID)
			env.Setenv("TERCET_SERVER", followers[0].URL()+","+leader.URL()+","+followers[1].URL())
			env.Setenv("TOPIC", filepath.Base(env.WorkDir))
			return nil
		},
	})
}

func until(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: until PATTERN COMMAND…")
	}
	pattern, err := regexp.Compile("(?m)" + args[0])
	ts.Check(err)
	ts.Check(harness.Poll(harness.Patience(20*time.Second), func() error {
		err := ts.Exec(args[1], args[2:]...)
		if out := ts.ReadFile("stdout"); err == nil && !pattern.MatchString(out) {
			err = fmt.Errorf("no match for %s in %s", pattern, out)
		}
		return err
	}))
}
