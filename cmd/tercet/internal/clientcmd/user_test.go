package clientcmd

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/aclusers"
)

func TestUserCommands(t *testing.T) {
	node := nodetest.Start(t, 1)[0]
	srv, err := server.New(server.Options{Backend: node, Extensions: []server.Extension{aclusers.Extension(node, "")}})
	if err != nil {
		t.Fatal(err)
	}
	web := httptest.NewServer(srv)
	t.Cleanup(web.Close)
	c := terminal{t, web.URL}
	password := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(password, []byte("secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const hash = "#2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b" // of "secret"
	for _, x := range []struct {
		want int
		line string
		says string
	}{
		{cli.ExitOK, "user list", ""},
		{cli.ExitUsage, "user set alice", ""},
		{cli.ExitUsage, "user set alice on --password-file " + password + "-none", ""},
		{cli.ExitOK, "user set alice on ~orders:* +@stream --password-file " + password, hash},
		{cli.ExitOK, "user show alice", "~orders:*"},
		{cli.ExitOK, "user set alice on nopass +ping", "nopass"},
		{cli.ExitOK, "user list", "alice"},
		{cli.ExitNotFound, "user show bob", ""},
		{cli.ExitPrecondition, "user delete default", ""},
		{cli.ExitOK, "user delete alice", ""},
		{cli.ExitNotFound, "user delete alice", ""},
	} {
		code, out, stderr := c.run(strings.Fields(x.line)...)
		if code != x.want || !strings.Contains(out, x.says) {
			t.Errorf("%s: exit %d, want %d: %s%s", x.line, code, x.want, out, stderr)
		}
	}
}
