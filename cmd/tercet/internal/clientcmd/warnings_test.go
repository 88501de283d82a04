package clientcmd

import (
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/server/daemon"
)

// The warnings of a whole node reach the command line, and --drop-header reaches the HTTP server.
func TestWarnings(t *testing.T) {
	config := daemon.Defaults()
	config.NodeID, config.Data = "n1", t.TempDir()
	config.HTTP, config.Peer, config.Valkey.Addr = "127.0.0.1:0", "127.0.0.1:0", "127.0.0.1:0"
	config.Security.DropHeaders = []string{"x-corp-*"}
	config.Logger = hclog.NewNullLogger()
	node, err := daemon.Start(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	c := terminal{t, "http://" + node.HTTPAddr}
	stderr := func(stdin string, args ...string) string {
		t.Helper()
		code, _, stderr := c.pipe(stdin, args...)
		if code != 0 {
			t.Fatalf("%q: exit %d: %s", args, code, stderr)
		}
		return stderr
	}

	c.must("send", "later", "x")
	const schedule = "schedule create s --topic t --cron @daily --dry-run "
	for args, want := range map[string]int{
		schedule + "--deployment= --message-key= --timezone= --missed= --content-type= --body-file=": 6, schedule + "--body=": 0,
		"message list later --text=": 1, "send later x --durability=": 1, "group create later g --deployment=": 0,
	} {
		if got := stderr("", strings.Fields(args)...); strings.Count(got, "is empty") != want {
			t.Errorf("%s: %q", args, got)
		}
	}

	reminder := strings.Fields("send later x --delay 1h --idempotency-key k")
	original := strings.Fields(c.must(reminder...))[0]
	c.must("message", "cancel", "later", original)
	if got := c.must("message", "show", "later", strings.Fields(c.must(reminder...))[0]); !strings.Contains(got, "duplicate of  "+original) {
		t.Errorf("the duplicate of a cancelled message: %s", got)
	}

	c.must("send", "now", "x", "--header", "X-Corp-Session: private", "--header", "X-Order: public")
	if got := c.must("message", "list", "now", "-o", "json"); strings.Contains(got, "private") || !strings.Contains(got, "public") {
		t.Errorf("stored: %s", got)
	}
}
