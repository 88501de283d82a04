package e2e

import (
	"bufio"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// A splitCluster has a follower that misses a revocation.
type splitCluster struct {
	*harness.Network
	follower, leader *harness.Node
}

func startSplitCluster(t *testing.T, args ...string) splitCluster {
	t.Parallel()
	return splitClusterOf(t, harness.Options{Args: args})
}

func splitClusterOf(t *testing.T, o harness.Options) splitCluster {
	w := harness.NewNetwork(t)
	c := w.NewCluster("s", o)
	for _, n := range c.Nodes {
		w.Start(n)
	}
	c.WaitInSync(c.Zones()...)
	followers, leader := c.Followers()
	return splitCluster{w, followers[0], leader}
}

// revoke cuts off the follower, and makes a change.
func (s splitCluster) revoke(change func()) {
	s.Partition(func(a, b *harness.Node) bool { return (a == s.follower) != (b == s.follower) })
	change()
}

func fileWith(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// beginRequest returns once a node has authenticated a request and has its body.
func beginRequest(t *testing.T, n *harness.Node, request, token, body string) (status func() int) {
	conn, err := net.Dial("tcp", n.HTTP)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	responses := bufio.NewReader(conn)
	status = func() int {
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		r, err := http.ReadResponse(responses, nil)
		if err != nil {
			t.Fatalf("%s: %v", request, err)
		}
		defer r.Body.Close()
		return r.StatusCode
	}
	fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: %s\r\nAuthorization: Bearer %s\r\nContent-Type: application/json\r\n"+
		"Content-Length: %d\r\nExpect: 100-continue\r\n\r\n", request, n.HTTP, token, len(body))
	if got := status(); got != http.StatusContinue {
		t.Fatalf("%s: %d", request, got)
	}
	fmt.Fprint(conn, body)
	return status
}

//tier:processes
func TestRevokedTokenAtAPartitionedNode(t *testing.T) {
	testenv.Integration(t)
	s := startSplitCluster(t)
	do := func(n *harness.Node, token, method, path, body string) harness.Answer {
		c := n.NewClient()
		defer c.Close()
		header := map[string]string{"Authorization": "Bearer " + token, "Content-Type": wire.MediaJSON}
		a := c.Do(t.Context(), method, path, header, strings.NewReader(body))
		if a.Status/100 != 2 {
			t.Fatalf("%s %s: %s", method, path, a)
		}
		return a
	}
	create := func(name, by string) string {
		var created wire.CreatedToken
		a := do(s.follower, by, "POST", "/v1/tokens?allowOpenValkey=true", `{"name":"`+name+`","scopes":["admin","publish","receive"]}`)
		if err := json.Unmarshal(a.Body, &created); err != nil {
			t.Fatal(err)
		}
		return created.Secret
	}
	admin := create("admin", "none")
	old := create("old", admin)
	cli := func(args ...string) string {
		out, errs, _ := tercet(t, time.Minute, append(args, "--server", s.leader.URL(), "--token-file", fileWith(t, admin))...)
		return out + errs
	}
	s.revoke(func() {
		if out := cli("token", "revoke", "old"); !strings.Contains(out, "not in force yet on node "+s.follower.ID+". ") {
			t.Errorf("tercet token revoke: %s", out)
		}
	})
	waiting := map[string]func() int{}
	for request, body := range map[string]string{
		"POST /api/v3/topic/t":     `{}`,
		"POST /v1/tokens":          `{"name":"mine","scopes":["admin"]}`,
		"POST /v1/cluster/members": `{"id":"other"}`,
		"PUT /v1/topics/other":     `{}`,
	} {
		waiting[request] = beginRequest(t, s.follower, request, old, body)
	}
	valid := beginRequest(t, s.follower, "POST /api/v3/topic/t", admin, "{}")
	for _, path := range []string{"/v1/cluster", "/metrics", "/v1/topics?stale=true", "/v1/console/groups"} {
		do(s.follower, old, "GET", path, "")
	}
	s.Partition(nil)
	for request, status := range waiting {
		if got := status(); got != http.StatusUnauthorized {
			t.Errorf("%s with the revoked token: %d", request, got)
		}
	}
	if got := valid(); got != http.StatusCreated {
		t.Errorf("a publish with a valid token: %d", got)
	}
	if a := do(s.leader, admin, "GET", "/v1/topics/t", ""); !strings.Contains(string(a.Body), `"published":1,`) {
		t.Errorf("want one message: %s", a.Body)
	}
}

//tier:processes
func TestPartitionedNodeStopsServingPayloads(t *testing.T) {
	testenv.Integration(t)
	const configured, stored = "configured-token-0123456789", "stored-token-0123456789"
	config := fmt.Sprintf("auth: {tokens: [{name: c, sha256: %x, scopes: [admin, publish, receive]}]}", sha256.Sum256([]byte(configured)))
	t.Parallel()
	s := splitClusterOf(t, harness.Options{Token: configured, Args: []string{"--config", fileWith(t, config)}})
	do := func(n *harness.Node, token, request, body string) harness.Answer {
		api := harness.NewClient(n.URL())
		defer api.Close()
		method, path, _ := strings.Cut(request, " ")
		return api.Do(t.Context(), method, path, map[string]string{"Authorization": "Bearer " + token, "Content-Type": wire.MediaJSON}, strings.NewReader(body))
	}
	change := func(request, body string) []byte {
		t.Helper()
		a := do(s.leader, configured, request, body)
		if a.Status/100 != 2 {
			t.Fatalf("%s: %s", request, a)
		}
		return a.Body
	}
	change("POST /v1/tokens", fmt.Sprintf(`{"name":"s","scopes":["admin","receive"],"sha256":"%x"}`, sha256.Sum256([]byte(stored))))
	change("PUT /v1/acl/users/default", `{"rules":["on","nopass","~*","+@all"]}`)
	change("PUT /v1/acl/users/app", `{"rules":["on",">old","~*","+@all"]}`)
	var sent struct{ MessageID string }
	if err := json.Unmarshal(change("POST /api/v3/topic/t", `"private"`), &sent); err != nil {
		t.Fatal(err)
	}
	reader := func(lines ...string) *resptest.Conn {
		c := resptest.Dial(t, s.follower.Valkey)
		for _, line := range append(lines, "READONLY", "CLIENT CAPA stale") {
			if r, err := c.Do(strings.Fields(line)...); err != nil || r.Text != "OK" {
				t.Fatalf("%s: %q, %v", line, r.Text, err)
			}
		}
		return c
	}
	user, anonymous := reader("AUTH app old", "SET k private"), reader()
	reads := []string{"GET /v1/topics/t/messages?stale=true", "GET /v1/topics/t/messages/" + sent.MessageID + "?stale=true",
		"GET /v1/console/topics/t/messages/" + sent.MessageID + "/body", "GET /v1/console/valkey/value?key=k"}
	await := func(token string, status int) {
		t.Helper()
		for _, request := range reads {
			harness.Until(t, 20*time.Second, request, func() error {
				if a := do(s.follower, token, request, ""); a.Status != status {
					return fmt.Errorf("%s, want %d", a, status)
				}
				return nil
			})
		}
	}
	readsKey := func(c *resptest.Conn) bool {
		r, err := c.Do("GET", "k")
		return err == nil && r.Text == "private"
	}
	await(stored, http.StatusOK)
	testenv.Eventually(t, "the key", func() bool { return readsKey(user) })

	s.revoke(func() { change("DELETE /v1/tokens/s?open=true", "") })
	await(stored, http.StatusServiceUnavailable)
	testenv.Eventually(t, "the refusal of the stored user", func() bool { return !readsKey(user) })
	await(configured, http.StatusOK)
	if !readsKey(anonymous) {
		t.Error("a client without credentials lost its stale reads")
	}
	if a := do(s.follower, stored, "GET /v1/topics/t?stale=true", ""); a.Status != http.StatusOK {
		t.Errorf("the counters: %s", a)
	}

	s.Partition(nil)
	await(stored, http.StatusUnauthorized)
	if !readsKey(reader("AUTH app old")) {
		t.Error("a valid user reads nothing after the partition")
	}
}

// A node that is down misses a revocation. The others are then killed, and each node starts alone.
//
//tier:processes
func TestCredentialsAfterARestartWithoutAQuorum(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	const admin, old = "admin-token-0123456789", "old-token-0123456789"
	c := harness.Start(t, harness.Options{Token: admin})
	do := func(n *harness.Node, token, request, body string, want int) harness.Answer {
		t.Helper()
		api, header := harness.NewClient(n.URL()), map[string]string{"Content-Type": wire.MediaJSON}
		defer api.Close()
		if token != "" {
			header["Authorization"] = "Bearer " + token
		}
		method, path, _ := strings.Cut(request, " ")
		a := api.Do(t.Context(), method, path, header, strings.NewReader(body))
		if a.Status != want {
			t.Fatalf("%s at %s with the token %q: %s; want %d", request, n.ID, token, a, want)
		}
		return a
	}
	create := func(token string) {
		do(c.Nodes[0], admin, "POST /v1/tokens?allowOpenValkey=true", fmt.Sprintf(`{"name":"%.3s","scopes":["admin"],"sha256":"%x"}`, token, sha256.Sum256([]byte(token))), 201)
	}
	eachAlone := func(check func(*harness.Node)) {
		for _, n := range c.Up() {
			n.Kill()
		}
		for _, n := range c.Nodes {
			n.Start()
			harness.Until(t, 10*time.Second, "the status of "+n.ID, func() error { _, err := n.Cluster(); return err })
			check(n)
			n.Kill()
		}
	}
	start := func(nodes ...*harness.Node) {
		for _, n := range nodes {
			n.Start()
		}
		for _, n := range nodes {
			n.WaitReady()
		}
	}
	create(admin)
	eachAlone(func(n *harness.Node) {
		do(n, "", "GET /metrics", "", 401)
		do(n, "", "GET /v1/cluster", "", 401)
	})

	start(c.Nodes...)
	c.WaitInSync(c.Zones()...)
	create(old)
	do(c.Nodes[0], admin, "PUT /v1/acl/users/old", `{"rules":["on",">old"]}`, 200)
	followers, leader := c.Followers()
	absent := followers[0]
	absent.Kill()
	for _, request := range []string{"DELETE /v1/tokens/old", "DELETE /v1/acl/users/old"} {
		if got := do(followers[1], admin, request, "", 204).Header.Get("Tercet-Pending-Nodes"); got != absent.ID {
			t.Errorf("%s names %q, want %s", request, got, absent.ID)
		}
	}
	eachAlone(func(n *harness.Node) {
		do(n, old, "GET /v1/topics?stale=true", "", map[bool]int{true: 200, false: 503}[n == absent])
		if r, err := resptest.Dial(t, n.Valkey).Do("AUTH", "old", "old"); err != nil || (r.Text == "OK") != (n == absent) {
			t.Errorf("AUTH at %s: %q, %v", n.ID, r.Text, err)
		}
	})

	awaitDoctor := func(named bool) {
		harness.Until(t, 15*time.Second, "tercet doctor", func() error {
			out, errs, _ := tercet(t, time.Minute, "doctor", "--server", leader.URL(), "--token-file", fileWith(t, admin))
			if !strings.Contains(out, "authentication") || strings.Contains(out, absent.ID+" lacks a revocation") != named {
				return errors.New(out + errs)
			}
			return nil
		})
	}
	start(leader, followers[1])
	awaitDoctor(true)
	start(absent)
	awaitDoctor(false)
	do(absent, old, "GET /v1/topics?stale=true", "", 401)
}

//tier:processes
func TestRevokedUserAtAPartitionedNode(t *testing.T) {
	testenv.Integration(t)
	s := startSplitCluster(t)
	do := func(c *resptest.Conn, line, want string) {
		t.Helper()
		if r, err := c.Do(strings.Fields(line)...); err != nil || r.Text != want {
			t.Fatalf("%s: %q, %v; want %q", line, r.Text, err, want)
		}
	}
	admin, near := resptest.Dial(t, s.leader.Valkey), resptest.Dial(t, s.follower.Valkey)
	for _, user := range []string{"valid", "narrowed", "limited", "rotated", "deleted"} {
		do(near, "ACL SETUSER "+user+" on >old ~* +@all", "OK")
	}
	do(admin, "RPUSH jobs a b", "2")
	do(admin, "XADD s 1-1 f v", "1-1")
	do(admin, "XGROUP CREATE s g 0", "OK")
	s.revoke(func() {
		do(admin, "ACL SETUSER limited -@all", "OK")
		do(admin, "ACL SETUSER rotated resetpass >new", "OK")
		do(admin, "ACL SETUSER narrowed resetkeys ~s", "OK")
		do(admin, "ACL DELUSER deleted", "1")
	})

	// begin returns once the follower has read a pipeline, and answered all but its last command.
	begin := func(user, pipeline string) *resptest.Conn {
		c, lines := resptest.Dial(t, s.follower.Valkey), strings.Split("AUTH "+user+" old; "+pipeline, "; ")
		if err := c.Send([]byte(strings.Join(lines, "\r\n") + "\r\n")); err != nil {
			t.Fatal(err)
		}
		for _, line := range lines[:len(lines)-1] {
			if r, err := resptest.Read(c.In); err != nil || r.Kind != '+' {
				t.Fatalf("%s: %q, %v", line, r.Text, err)
			}
		}
		return c
	}
	waiting := map[string]*resptest.Conn{}
	for _, user := range []string{"limited", "rotated", "deleted"} {
		for _, pipeline := range []string{
			"SET k v", "LLEN jobs", "KEYS *", "BLPOP jobs 0", "XREAD BLOCK 0 STREAMS s 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
			"MULTI; SET k v; EXEC", `EVAL "redis.call('SET','k','v')" 0`, "ACL SETUSER mine on nopass +@all",
			"READONLY; CLIENT CAPA stale; SET k v", "READONLY; CLIENT CAPA stale; MULTI; LLEN jobs; EXEC", "WATCH k",
		} {
			waiting[user+": "+pipeline] = begin(user, pipeline)
		}
	}
	idle, worker := resptest.Dial(t, s.follower.Valkey), begin("valid", "BLPOP jobs 0")
	do(idle, "AUTH rotated old", "OK")
	testenv.Eventually(t, "a wait to report the lost quorum", func() bool {
		r, err := near.Do("BLPOP", "jobs", "0.01")
		if err != nil || len(r.Items) > 0 {
			t.Fatalf("BLPOP: %+v, %v", r, err)
		}
		return strings.HasPrefix(r.Text, "CLUSTERDOWN")
	})
	do(near, "EVAL return(1) 0", "1")
	do(near, "MULTI", "OK")
	do(near, "PING", "QUEUED")
	do(near, "EXEC", "1")
	scan := begin("narrowed", "SCAN 0")
	s.Partition(nil)
	if r, err := resptest.ReadRaw(scan.In); err != nil || strings.Contains(r, "jobs") {
		t.Errorf("SCAN without access to jobs: %q, %v", r, err)
	}
	for name, c := range waiting {
		if r, err := resptest.Read(c.In); err == nil && r.Kind != '-' {
			t.Errorf("%s: %+v", name, r)
		}
	}
	if r, err := resptest.Read(worker.In); err != nil || len(r.Items) != 2 || r.Items[1].Text != "a" {
		t.Errorf("the valid user's BLPOP: %+v, %v", r, err)
	}
	if r, err := idle.Do("SET", "k", "v"); err == nil {
		t.Errorf("a login with the old password lasts: %+v", r)
	}
	do(admin, "EXISTS k", "0")
	do(admin, "LLEN jobs", "1")
	do(admin, "XPENDING s g - + 1", "0")
	do(admin, "ACL DELUSER mine", "0")
}

func TestPartitionedNodeServesItsUpstreamAndChannels(t *testing.T) {
	testenv.Integration(t)
	for name, args := range map[string][]string{"alone": nil, "upstream": {"--upstream", startRedis(t), "--upstream-except", "jobs:*"}} {
		t.Run(name, func(t *testing.T) {
			s := startSplitCluster(t, args...)
			client := func(n *harness.Node, lines ...string) *resptest.Conn {
				t.Helper()
				c := resptest.Dial(t, n.Valkey)
				for _, line := range lines {
					if r, err := c.Do(strings.Fields(line)...); err != nil || r.Kind == '-' {
						t.Fatalf("%s: %q, %v", line, r.Text, err)
					}
				}
				return c
			}
			const login = "AUTH app old"
			client(s.follower, "ACL SETUSER app on >old ~* &* +@all")
			listener := client(s.follower, login, "SUBSCRIBE news")
			s.revoke(func() { client(s.leader, "ACL DELUSER app") })
			if args == nil { // the node disconnects its own subscribers once, when it notices the partition
				if r, err := resptest.Read(listener.In); !errors.Is(err, io.EOF) {
					t.Fatalf("the subscriber from before the partition: %+v, %v", r, err)
				}
				listener = client(s.follower, login, "SUBSCRIBE news")
			}

			client(s.follower, login, "PUBLISH news alone", "CLIENT LIST")
			if args != nil {
				client(s.follower, login, "HSET h f v", "MULTI", "HSET h f v", "EXEC")
			}
			if r, err := resptest.Read(listener.In); err != nil || len(r.Items) != 3 || r.Items[2].Text != "alone" {
				t.Errorf("the subscriber during the partition: %+v, %v", r, err)
			}
			s.Partition(nil)
			if r, err := resptest.Read(listener.In); !errors.Is(err, io.EOF) {
				t.Errorf("the subscriber outlasts the partition: %+v, %v", r, err)
			}
		})
	}
}
