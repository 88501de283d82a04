package server

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/servertest"
)

// newNode runs a cluster of one node until the test ends.
func newNode(t testing.TB) *raft.Node { return nodetest.Start(t, 1)[0] }

// TestBadInput runs the table against a leader and against a follower.
func TestBadInput(t *testing.T) {
	nodes := nodetest.Start(t, 3)
	for _, role := range []raft.Role{raft.Leader, raft.Follower} {
		t.Run(string(role), func(t *testing.T) {
			var n *raft.Node
			waitFor(t, func() bool { // the one that has the role now: there are elections on a busy machine
				i := slices.IndexFunc(nodes, func(n *raft.Node) bool { return n.Status().Role == role })
				if i >= 0 {
					n = nodes[i]
				}
				return i >= 0
			})
			_, url := start(t, Options{Backend: n})
			servertest.BadInput(t, servertest.Target{URL: url})
			_, url = start(t, Options{Backend: n, Authorizer: authenticator(t, map[string]string{"good": "publish"}, auth.Limits{})})
			badTokens(t, url)
		})
	}
}

// A token's limits are the cluster's, whichever nodes it asks. A node that hears nothing of the leader for a while counts by
// itself, and so does a new leader: then another token has its turn.
func TestLimitsOfAllNodes(t *testing.T) {
	t.Parallel()
	const tokens = 20
	scopes := map[string]string{}
	for i := range tokens {
		scopes[fmt.Sprint("good", i)] = "publish"
	}
	for name, limits := range map[string]auth.Limits{"rate_limited": {RequestsPerSecond: 1e-6, Burst: 4}, "quota_exceeded": {BytesPerDay: 40}} {
		t.Run(name, func(t *testing.T) {
			var urls []string
			nodes := nodetest.Start(t, 3)
			for _, n := range nodes {
				_, url := start(t, Options{Backend: n, Authorizer: authenticator(t, scopes, limits)})
				urls = append(urls, url)
			}
			for token := range tokens {
				term, slow := nodes[0].Status().Term, false
				var replies []reply
				for i := range 9 {
					begun := time.Now()
					replies = append(replies, call(t, "POST", urls[i%3]+"/api/v3/topic/t", make([]byte, 10), "Authorization", fmt.Sprintf("Bearer good%d-secret", token)))
					slow = slow || time.Since(begun) >= request.MeterTimeout
				}
				if slow || nodes[0].Status().Term != term {
					continue
				}
				for i, r := range replies {
					if i < 4 {
						expect(t, r, 201, "")
					} else {
						expect(t, r, 429, name)
					}
				}
				return
			}
			t.Error("the leader was never there for nine requests in a row")
		})
	}
}

// A contact message whose reviewer has left is given to the next one, also behind many that others still hold.
func TestContactBehindMany(t *testing.T) {
	c := NewNodeContact(newNode(t), contact.Options{Timeout: time.Hour})
	if d, err := c.Consume(t.Context(), "new"); d != nil || err != nil { // makes the group
		t.Fatal(d, err)
	}
	var id string
	for i := range 25 {
		var err error
		if id, _, err = c.Produce(t.Context(), contact.Message{"name", fmt.Sprint(i)}); err != nil {
			t.Fatal(err)
		}
	}
	read, err := c.do(t.Context(), &proto.StreamReadGroup{Group: c.o.Group, Consumer: "busy", Count: 100, Streams: []proto.StreamPosition{{Key: c.o.Stream, New: true}}})
	if err != nil {
		t.Fatal(err)
	}
	entries := read.Stream.Reads[0].Entries
	gone := &proto.StreamClaim{Key: c.o.Stream, Group: c.o.Group, Consumer: "gone", IDs: []proto.StreamID{entries[len(entries)-1].ID},
		Idle: (2 * time.Hour).Milliseconds(), Time: -1, RetryCount: -1}
	if _, err := c.do(t.Context(), gone); err != nil {
		t.Fatal(err)
	}
	if d, err := c.Consume(t.Context(), "new"); err != nil || d == nil || d.ID != id {
		t.Errorf("%+v, %v, want %s", d, err, id)
	}
}

// Consuming a contact message takes it, though it is a GET: no other site's page may. Producing one counts towards the token's bytes.
func TestContactIsGuarded(t *testing.T) {
	n := newNode(t)
	_, open := start(t, Options{Backend: n, Contact: NewNodeContact(n, contact.Options{})})
	expect(t, call(t, "GET", open+"/api/messages/consume", nil, "Sec-Fetch-Site", "cross-site"), 403, "forbidden")
	expect(t, call(t, "GET", open+"/api/messages/consume", nil), 200, "")
	_, limited := start(t, Options{Backend: n, Contact: NewNodeContact(n, contact.Options{}),
		Authorizer: authenticator(t, map[string]string{"all": "publish"}, auth.Limits{BytesPerDay: 1000})})
	form := []byte(`{"name":"a","email":"b","message":"` + strings.Repeat("m", 600) + `"}`)
	for _, want := range []struct {
		status int
		code   string
	}{{201, ""}, {429, "quota_exceeded"}} {
		expect(t, call(t, "POST", limited+"/api/messages/produce", form, "Authorization", "Bearer all-secret"), want.status, want.code)
	}
}
