package aclusers

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server"
)

// client is a connection to the Valkey port, whose replies have one line.
type client struct {
	*resptest.Conn
	t *testing.T
}

func dial(t *testing.T, addr string) client { return client{resptest.Dial(t, addr), t} }

func (c client) do(command string) string {
	c.t.Helper()
	if err := c.Send(resptest.Encode(strings.Fields(command)...)); err != nil {
		c.t.Fatal(err)
	}
	reply, err := resptest.ReadRaw(c.In)
	if err != nil {
		c.t.Fatal(err)
	}
	return strings.TrimSpace(reply)
}

func (c client) want(command, reply string) {
	c.t.Helper()
	if got := c.do(command); got != reply {
		c.t.Errorf("%s: %s, want %s", command, got, reply)
	}
}

// serveUsers offers the users of a node over HTTP and returns a function that asks there.
func serveUsers(t *testing.T, node *raft.Node, from string) func(method, path, body string) (int, string) {
	t.Helper()
	s, err := server.New(server.Options{Backend: node, Extensions: []server.Extension{Extension(node, from)}})
	if err != nil {
		t.Fatal(err)
	}
	addr := testenv.Serve(t, s.Serve)
	web := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := s.Shutdown(ctx); err != nil {
			t.Errorf("shutdown: %v", err)
		}
	})
	return func(method, path, body string) (int, string) {
		t.Helper()
		req, err := http.NewRequest(method, "http://"+addr+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		if body != "" {
			req.Header.Set("Content-Type", "application/json")
		}
		res, err := web.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		b, err := io.ReadAll(res.Body)
		if err != nil {
			t.Fatal(err)
		}
		return res.StatusCode, strings.TrimSpace(string(b))
	}
}

// TestUsersOverHTTP: what /v1 says of users is what the Valkey port goes by, and the other way round.
func TestUsersOverHTTP(t *testing.T) {
	node := nodetest.Start(t, 1)[0]
	port, err := compat.New(compat.Options{Backend: node, Limits: compat.Limits{RequestTimeout: time.Minute}})
	if err != nil {
		t.Fatal(err)
	}
	addr := testenv.Serve(t, port.Serve)
	t.Cleanup(func() { port.Close() })
	ask := serveUsers(t, node, "")
	want := func(method, path, body string, status int, part string) {
		t.Helper()
		if code, text := ask(method, path, body); code != status || !strings.Contains(text, part) {
			t.Errorf("%s %s %s: %d %s, want %d with %s", method, path, body, code, text, status, part)
		}
	}
	want("GET", "/v1/acl/users", "", 200, `{"users":[]}`)
	want("GET", "/v1/acl/users/alice", "", 404, `"not_found"`)
	want("PUT", "/v1/acl/users/alice", `{"rules":["on",">secret","~orders:*","+@stream"]}`, 200, `"name":"alice","rules":["on",`)
	c := dial(t, addr)
	testenv.Eventually(t, "alice to be known at the port", func() bool { return c.do("AUTH alice secret") == "+OK" })
	c.want("XLEN orders:1", ":0")
	c.want("XLEN other", "-NOPERM No permissions to access a key")
	if _, text := ask("GET", "/v1/acl/users/alice", ""); strings.Contains(text, "secret") || !strings.Contains(text, fmt.Sprintf("%x", sha256.Sum256([]byte("secret")))) {
		t.Errorf("the password shows as %s", text)
	}

	// Set once more, nothing of the former rules is left.
	want("PUT", "/v1/acl/users/alice", `{"rules":["on",">other","~*","+xlen"]}`, 200, `"alice"`)
	testenv.Eventually(t, "the new rules", func() bool { return c.do("XLEN other") == ":0" })
	c.want("XADD orders:1 * a b", "-NOPERM User alice has no permissions to run the 'xadd' command")
	d := dial(t, addr)
	d.want("AUTH alice secret", "-WRONGPASS invalid username-password pair or user is disabled.")
	d.want("ACL SETUSER bob on nopass +ping", "+OK")
	want("GET", "/v1/acl/users", "", 200, `"name":"bob","rules":["on","nopass"`)

	want("PUT", "/v1/acl/users/alice", `{"rules":["+nosuch"]}`, 400, "Unknown command or category name in ACL")
	want("PUT", "/v1/acl/users/alice", `{"rules":["on +@all"]}`, 400, "contains spaces")
	want("PUT", "/v1/acl/users/a%20b", `{"rules":["on"]}`, 400, "invalid_name")
	want("PUT", "/v1/acl/users/alice", `{"rule":["on"]}`, 400, "invalid_body")
	want("DELETE", "/v1/acl/users/default", "", 412, "default")
	want("DELETE", "/v1/acl/users/alice", "", 204, "")
	want("DELETE", "/v1/acl/users/alice", "", 404, "")
	testenv.Eventually(t, "alice to be cut off", func() bool {
		_, err := c.Do("PING")
		return err != nil
	})

	want("PUT", "/v1/acl/users/default", `{"rules":["off"]}`, 200, `"default"`)
	testenv.Eventually(t, "the default user to be off", func() bool { return strings.HasPrefix(dial(t, addr).do("PING"), "-NOAUTH") })

	fromFile := serveUsers(t, node, "/etc/users.acl")
	for _, method := range []string{"GET", "PUT", "DELETE"} {
		if code, text := fromFile(method, "/v1/acl/users/bob", `{"rules":[]}`); code != 412 || !strings.Contains(text, "/etc/users.acl") {
			t.Errorf("%s with users of a file: %d %s", method, code, text)
		}
	}
}
