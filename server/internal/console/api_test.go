package console

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// site is one node's console behind the HTTP server.
type site struct {
	t       *testing.T
	console *Console
	handler http.Handler
}

var testScopes = map[string]string{"root": "admin,publish,receive", "monitor": "monitor", "team": "monitor:orders*", "shop": "receive:orders*", "sender": "publish", "support": "admin receive:orders*"}

func secretOf(token string) string { return token + "-0123456789abcdefghij" }

func newSite(t *testing.T, node *raft.Node) *site {
	var tokens []auth.Token
	for name, scope := range testScopes {
		hash, _ := auth.HashSecret(secretOf(name))
		tokens = append(tokens, auth.Token{Name: name, SHA256: hash, Scopes: strings.Fields(scope)})
	}
	authenticator, err := auth.New(auth.Options{Tokens: tokens})
	if err != nil {
		t.Fatal(err)
	}
	c := New(Options{Node: node})
	t.Cleanup(c.Close)
	srv, err := server.New(server.Options{Backend: node, Authorizer: authenticator, Extensions: []server.Extension{c.Extension()}})
	if err != nil {
		t.Fatal(err)
	}
	return &site{t, c, srv}
}

func (s *site) do(token, method, path, body string, header ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(s.t.Context(), method, path, strings.NewReader(body))
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+secretOf(token))
	}
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	s.handler.ServeHTTP(w, r)
	return w
}

func call[T any](s *site, token, method, path, body string, header ...string) (out T) {
	s.t.Helper()
	w := s.do(token, method, path, body, header...)
	if err := json.Unmarshal(w.Body.Bytes(), &out); w.Code >= 300 || err != nil {
		s.t.Fatalf("%s %s: %d %s, %v", method, path, w.Code, w.Body, err)
	}
	return out
}

func topicNames(l list) (names []string) {
	for _, r := range l.Rows {
		names = append(names, r.Topic)
	}
	return names
}

func TestAPI(t *testing.T) {
	nodes := nodetest.Start(t, 3)
	leader := slices.IndexFunc(nodes, func(n *raft.Node) bool { return n.Status().Role == raft.Leader })
	nodes[0], nodes[leader] = nodes[leader], nodes[0]
	s, second, third := newSite(t, nodes[0]), newSite(t, nodes[1]), newSite(t, nodes[2])
	var id string
	for topic, n := range map[string]int{"orders": 3, "orders-eu": 1, "secrets": 5} {
		call[wire.Group](s, "root", "PUT", "/v1/topics/"+topic+"/groups/g", "{}")
		for range n {
			if sent := call[wire.Sent](s, "root", "POST", "/api/v3/topic/"+topic, "hello"); topic == "orders" {
				id = sent.MessageID
			}
		}
	}
	call[wire.Topic](s, "root", "PUT", "/v1/topics/a%2F%FF%20%26", "{}")
	call[wire.Message](s, "shop", "POST", "/api/v3/topic/orders/consumer/g", "", "Accept", wire.MediaNDJSON)
	for range 2 {
		if err := s.console.sample(); err != nil {
			t.Fatal(err)
		}
	}
	bodyPath := "/v1/console/topics/orders/messages/" + id + "/body"

	t.Run("pages need no token", func(t *testing.T) {
		page := s.do("", "GET", "/", "")
		if policy := page.Header().Get("Content-Security-Policy"); page.Code != 200 || !strings.Contains(policy, "default-src 'none'") || strings.Contains(policy, "unsafe") {
			t.Errorf("/: %d, policy %q", page.Code, policy)
		}
		if w := s.do("", "GET", "/", "", "If-None-Match", page.Header().Get("ETag")); w.Code != http.StatusNotModified {
			t.Errorf("revalidation: %d", w.Code)
		}
		for path, want := range map[string]int{"/console/app.js": 200, "/console/": 404, "/console/../console.go": 404} {
			if w := s.do("", "GET", path, ""); w.Code != want {
				t.Errorf("%s: %d, want %d", path, w.Code, want)
			}
		}
	})

	t.Run("scopes", func(t *testing.T) {
		for path, allowed := range map[string]string{
			"status": "root monitor team shop sender support", "overview": "root monitor team shop support", "topics": "root monitor team shop support", "groups": "root monitor team shop support",
			"history": "root monitor team shop support", "history?topic=secrets": "root monitor support", "topics/orders": "root monitor team shop support", "topics/secrets": "root monitor support",
			strings.TrimPrefix(bodyPath, "/v1/console/"): "root shop support", "cluster": "root monitor support", "valkey/activity": "root monitor support", "valkey/keys": "root support",
			"valkey/history": "root monitor support",
		} {
			if w := s.do("", "GET", "/v1/console/"+path, ""); w.Code != http.StatusUnauthorized {
				t.Errorf("%s without a token: %d", path, w.Code)
			}
			for token := range testScopes {
				w, want := s.do(token, "GET", "/v1/console/"+path, ""), http.StatusForbidden
				if strings.Contains(allowed, token) {
					want = http.StatusOK
				}
				if w.Code != want || (token == "shop" || token == "team") && want == http.StatusOK && strings.Contains(w.Body.String(), "secrets") {
					t.Errorf("%s as %s: %d %s", path, token, w.Code, w.Body)
				}
			}
		}
		for token, want := range map[string]uint64{"root": 9, "shop": 4} {
			o, h := call[overview](s, token, "GET", "/v1/console/overview", ""), call[historyResponse](s, token, "GET", "/v1/console/history", "")
			if last := h.Points[len(h.Points)-1]; o.Totals.backlog() != want || last.Backlog != want {
				t.Errorf("%s sees %+v and %+v, want a backlog of %d", token, o.Totals, last, want)
			}
		}
	})

	t.Run("lists", func(t *testing.T) {
		for query, want := range map[string][]string{
			"search=ORD": {"orders", "orders-eu"}, "sort=backlog&order=desc&limit=2": {"secrets", "orders"}, "offset=3": {"secrets"}, "offset=9": nil,
		} {
			if got := topicNames(call[list](s, "root", "GET", "/v1/console/topics?"+query, "")); !slices.Equal(got, want) {
				t.Errorf("%s: %q, want %q", query, got, want)
			}
		}
		for _, order := range []string{"name", "backlog", "storedBytes"} {
			rows := call[list](s, "root", "GET", "/v1/console/topics?search=orders&offset=1&sort="+order, "").Rows
			if len(rows) != 1 || rows[0].StoredBytes == 0 {
				t.Errorf("the second topic by %s has no size: %+v", order, rows)
			}
		}
		binary := call[list](s, "root", "GET", "/v1/console/topics?limit=1", "").Rows[0]
		if got := call[topicResponse](s, "root", "GET", "/v1/console/topics/"+binary.TopicPath, "").Topic; got.TopicPath != "a%2F%FF%20%26" || got.State != stateNoGroups {
			t.Errorf("a name that is not UTF-8: %+v", got)
		}
		if keys := call[keysResponse](s, "root", "GET", "/v1/console/valkey/keys?match=ord*", ""); len(keys.Keys) != 2 || keys.Next != "" || keys.Keys[0].Type != "stream" {
			t.Errorf("keys: %+v", keys)
		}
		for _, path := range []string{"valkey/history?seconds=1", "topics?sort=size", "topics?limit=0", "groups?offset=-1", "history?width=1e9", "valkey/keys?cursor=x", "valkey/keys?db=16"} {
			if w := s.do("root", "GET", "/v1/console/"+path, ""); w.Code != http.StatusBadRequest {
				t.Errorf("%s: %d %s", path, w.Code, w.Body)
			}
		}
	})

	t.Run("group", func(t *testing.T) {
		g := call[topicResponse](s, "root", "GET", "/v1/console/topics/orders?group=g", "").Groups[0]
		if g.Ready != 2 || g.Inflight != 1 || *g.Expiring != 2 || len(g.Consumers) != 1 || g.Consumers[0].Name != "shop" || g.Consumers[0].Inflight != 1 {
			t.Errorf("%+v", g)
		}
	})

	t.Run("databases", func(t *testing.T) {
		if got := call[overview](s, "root", "GET", "/v1/console/overview", ""); got.Valkey != nil {
			t.Errorf("with topics only, the overview has %+v", got.Valkey)
		}
		for _, cmd := range []proto.Command{
			&proto.Call{DB: 3, Args: bytes.Fields([]byte("rpush jobs a"))},
			&proto.KeyExpire{Key: kv.Qualify(3, "jobs"), By: proto.Deadline{Set: true, Ms: 3_600_000}},
			&proto.KeyCopy{From: "secrets", To: kv.Qualify(3, "orders")},
		} {
			if r, err := nodes[0].Propose(t.Context(), raft.Proposal{Command: cmd.AppendTo(nil)}); err != nil || r.Code != errs.OK {
				t.Fatal(r.Code, err)
			}
		}
		for token, shown := range map[string]bool{"monitor": true, "team": false, "shop": false} {
			if got := call[overview](s, token, "GET", "/v1/console/overview", ""); (got.Valkey != nil) != shown {
				t.Errorf("the overview of %s has %+v", token, got.Valkey)
			}
		}
		if got := call[valkeyResponse](s, "root", "GET", "/v1/console/valkey/activity", ""); got.Keys != 6 || !slices.Equal(got.Databases, []database{{0, 4}, {3, 2}}) {
			t.Errorf("%+v", got)
		}
		for query, want := range map[string]string{"db=3": "jobs list true;orders stream false;", "db=3&match=j*": "jobs list true;", "db=4": "", "match=j*": ""} {
			var got []string
			for _, k := range call[keysResponse](s, "root", "GET", "/v1/console/valkey/keys?"+query, "").Keys {
				got = append(got, fmt.Sprintf("%s %s %t;", k.Name, k.Type, k.TTLSeconds != nil))
			}
			slices.Sort(got)
			if strings.Join(got, "") != want {
				t.Errorf("%s: %q, want %q", query, got, want)
			}
		}
		// A stream of another database is no topic.
		if got := call[wire.Topics](s, "root", "GET", "/v1/topics", ""); len(got.Topics) != 4 {
			t.Errorf("topics: %+v", got)
		}
		if w := s.do("root", "GET", "/v1/topics/"+url.PathEscape(kv.Qualify(3, "orders"))+"/messages", ""); w.Code != http.StatusBadRequest {
			t.Errorf("by its qualified name: %d %s", w.Code, w.Body)
		}
		if w := s.do("root", "GET", "/v1/console/topics/"+url.PathEscape(kv.Qualify(3, "orders")), ""); w.Code != http.StatusBadRequest {
			t.Errorf("in the console, by its qualified name: %d %s", w.Code, w.Body)
		}
	})

	t.Run("kill is refused outside development", func(t *testing.T) {
		if w := s.do("root", "POST", "/v1/console/nodes/n2/kill", ""); w.Code != http.StatusPreconditionFailed {
			t.Errorf("%d %s", w.Code, w.Body)
		}
		if _, err := nodes[0].AskMember(t.Context(), nodes[1].Status().ID, subjectKill, nil); err == nil {
			t.Error("a node without the option accepts another node's request")
		}
	})

	t.Run("a restarted node has the earlier history", func(t *testing.T) {
		third.console.Close()
		fresh := call[historyResponse](newSite(t, nodes[2]), "root", "GET", "/v1/console/history?topic=orders&group=g", "")
		if len(fresh.Points) == 0 {
			t.Error("no points")
		}
	})

	t.Run("without quorum", func(t *testing.T) {
		harness.Until(t, time.Minute, "the follower to apply the receive", func() error {
			if g := call[topicResponse](second, "root", "GET", "/v1/console/topics/orders", "").Topic; g.Inflight == 0 {
				return io.ErrNoProgress
			}
			return nil
		})
		s.console.Close()
		nodes[0].Close()
		nodes[2].Close()
		harness.Until(t, time.Minute, "the status to name the problem", func() error {
			if status := call[statusResponse](second, "root", "GET", "/v1/console/status", ""); status.Serving || status.Health.Level != levelCritical {
				return io.ErrNoProgress
			}
			return nil
		})
		if got := call[list](second, "root", "GET", "/v1/console/topics", ""); got.Total != 4 {
			t.Errorf("topics: %+v", got)
		}
		if got := call[wire.Messages](second, "root", "GET", "/v1/topics/orders/messages?stale=true", ""); len(got.Messages) != 3 {
			t.Errorf("messages: %+v", got)
		}
		if got := call[bodyResponse](second, "root", "GET", bodyPath, ""); string(got.Body) != "hello" {
			t.Errorf("body: %+v", got)
		}
	})
}

func TestOpenAPIListsEveryRoute(t *testing.T) {
	var document struct{ Paths map[string]map[string]any }
	if err := yaml.Unmarshal(openAPI, &document); err != nil {
		t.Fatal(err)
	}
	routes := new(Console).Extension().Routes
	for _, r := range routes {
		if document.Paths[r.Pattern][strings.ToLower(r.Method)] == nil {
			t.Errorf("openapi.yaml lacks %s %s", r.Method, r.Pattern)
		}
	}
	if len(document.Paths) != len(routes) {
		t.Errorf("%d paths for %d routes", len(document.Paths), len(routes))
	}
}
