package clientcmd

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

// startSecured runs a cluster of one that checks tokens and returns its URL.
func startSecured(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	node, err := raft.Start(t.Context(), raft.Config{
		Name: "n1", Zone: "a", Dir: t.TempDir(), PeerAddr: l.Addr().String(), PeerListeners: []net.Listener{l}, WALSegmentSize: 4 << 20, VirtualClock: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Close() })
	tokens, err := auth.New(auth.Options{Stored: true})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { tokens.Follow(ctx, node, nil, hclog.NewNullLogger()) })
	t.Cleanup(func() { cancel(); wg.Wait() })
	srv, err := server.New(server.Options{Backend: node, Authorizer: tokens})
	if err != nil {
		t.Fatal(err)
	}
	web := httptest.NewServer(srv)
	t.Cleanup(web.Close)
	clitest.Await(t, "the tokens", func() bool { return node.Ready() == nil && !tokens.Required() })
	return web.URL
}

func TestTokenCommands(t *testing.T) {
	c := terminal{t, startSecured(t)}
	file := func(name, content string) string {
		path := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	expect := func(want int, args ...string) string {
		t.Helper()
		code, out, stderr := c.run(args...)
		if code != want {
			t.Fatalf("%q: exit %d, want %d: %s%s", args, code, want, out, stderr)
		}
		return out
	}
	expect(cli.ExitUsage, "token", "create", "x")
	expect(cli.ExitUsage, "token", "create", "x", "--scope", "write")
	expect(cli.ExitUsage, "token", "create", "x", "--scope", "admin", "--value-file", file("short", "short"))
	expect(cli.ExitPrecondition, "token", "create", "x", "--scope", "publish")
	var root wire.CreatedToken
	if err := json.Unmarshal([]byte(expect(cli.ExitOK, "token", "create", "root", "--scope", "admin", "-o", "json")), &root); err != nil || root.Secret == "" {
		t.Fatalf("%+v, %v", root, err)
	}
	as := file("root", root.Secret+"\n")
	clitest.Await(t, "tokens to be required", func() bool { code, _, _ := c.run("token", "list"); return code != cli.ExitOK })
	expect(cli.ExitFailure, "send", "orders", "x")
	expect(cli.ExitUsage, "send", "orders", "x", "--token-file", as+"-none")
	shop := strings.TrimSpace(expect(cli.ExitOK, "token", "create", "shop", "--scope", "publish:orders", "--token-file", as))
	chosen := file("chosen", "a-text-that-was-chosen-by-me")
	if out := expect(cli.ExitOK, "token", "create", "mine", "--scope", "publish", "--value-file", chosen, "--ttl", "1h", "--token-file", as); out != "" {
		t.Errorf("a chosen token is shown: %q", out)
	}
	clitest.Await(t, "the new tokens", func() bool {
		code, _, _ := c.run("send", "orders", "x", "--token-file", chosen)
		return code == cli.ExitOK
	})
	expect(cli.ExitOK, "send", "orders", "x", "--token-file", file("shop", shop))
	expect(cli.ExitFailure, "send", "bills", "x", "--token-file", file("shop", shop))
	list := expect(cli.ExitOK, "token", "list", "--token-file", as)
	for _, want := range []string{"root", "shop", "mine", "publish:orders"} {
		if !strings.Contains(list, want) {
			t.Errorf("the list lacks %s:\n%s", want, list)
		}
	}
	expect(cli.ExitNotFound, "token", "revoke", "none", "--token-file", as)
	expect(cli.ExitPrecondition, "token", "revoke", "root", "--token-file", as)
	expect(cli.ExitOK, "token", "revoke", "shop", "mine", "--token-file", as)
	expect(cli.ExitPrecondition, "token", "revoke", "root", "--token-file", as)
	expect(cli.ExitOK, "token", "revoke", "root", "--open", "--token-file", as)
	clitest.Await(t, "no token to be required", func() bool { code, _, _ := c.run("send", "orders", "x"); return code == cli.ExitOK })
}

// TestTokenOfUnknownOutcome: a token that may have been made is shown: every request may need it.
func TestTokenOfUnknownOutcome(t *testing.T) {
	hash := ""
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var in wire.NewToken
		if err := json.NewDecoder(r.Body).Decode(&in); err == nil {
			hash = in.SHA256
		}
		w.WriteHeader(http.StatusInternalServerError)
		_ = json.NewEncoder(w).Encode(wire.Error{Error: "made to fail", Code: "outcome_unknown", Outcome: "unknown"})
	}))
	defer web.Close()
	code, _, stderr := invoke("", "token", "create", "root", "--scope", "admin", "--server", web.URL)
	_, secret, _ := strings.Cut(stderr, "if it was, this is it: ")
	secret, _, _ = strings.Cut(secret, "\n")
	if shown, err := auth.HashSecret(secret); code != cli.ExitOutcomeUnknown || err != nil || shown != hash {
		t.Errorf("exit %d, %s", code, stderr)
	}
}
