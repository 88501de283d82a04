package clientcmd

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/wire"
)

// The nodes do not repair, so damage stays.
func TestClusterScrub(t *testing.T) {
	srv, err := server.New(server.Options{Backend: nodetest.Start(t, 3)[0]})
	if err != nil {
		t.Fatal(err)
	}
	web := httptest.NewServer(srv)
	t.Cleanup(web.Close)
	run := func(want int, says string, args ...string) {
		t.Helper()
		if code, out, errOut := invoke("", append(args, "--server", web.URL)...); code != want || !strings.Contains(out, says) {
			t.Fatalf("%v: exit %d, want %d and %q:\n%s%s", args, code, want, says, out, errOut)
		}
	}
	run(cli.ExitOK, "", "send", "t", "hello")
	run(cli.ExitOK, "n3: no complete pass", "cluster", "scrub", "--status")
	run(cli.ExitOK, "n3: checked", "cluster", "scrub")
	var packs []string
	pattern := filepath.Join(filepath.Dir(t.TempDir()), "*", "n2", "engine", "gen-*", "pack-*")
	clitest.Await(t, "n2 to store the message", func() bool {
		packs, _ = filepath.Glob(pattern)
		return len(packs) > 0
	})
	if err := os.Remove(packs[0]); err != nil {
		t.Fatal(err)
	}
	run(cli.ExitPrecondition, "node n2: "+packs[0], "cluster", "scrub")
}

func TestScrubVerdict(t *testing.T) {
	for _, c := range []struct {
		node wire.NodeScrub
		ran  bool
		want int
	}{
		{wire.NodeScrub{Repairs: []wire.Repair{{Kind: "payload"}}}, true, cli.ExitOK},
		{wire.NodeScrub{Repairs: []wire.Repair{{Kind: "lost"}}}, true, cli.ExitPrecondition},
		{wire.NodeScrub{Repairs: []wire.Repair{{Kind: "lost"}}}, false, cli.ExitOK},
		{wire.NodeScrub{Error: "unreachable"}, true, cli.ExitUnavailable},
	} {
		if got := cli.ExitCode(scrubVerdict(wire.Scrubs{Nodes: []wire.NodeScrub{c.node}}, c.ran)); got != c.want {
			t.Errorf("%+v: exit %d", c, got)
		}
	}
}
