package region_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
	"tercet.dev/tercet/server/wire/forward"
)

// mock is a node of another region.
type mock struct {
	*httptest.Server
	// handlers are by the last element of the path.
	handlers sync.Map
}

// newMock returns a node that serves a probe and an open policy.
func newMock(t *testing.T, probe string) *mock {
	m := new(mock)
	m.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if h, ok := m.handlers.Load(path.Base(r.URL.Path)); ok {
			h.(http.HandlerFunc)(w, r)
		} else {
			cellDown(w, r)
		}
	}))
	t.Cleanup(m.Close)
	m.on("probe", reply(200, probe))
	m.on("policy", policy())
	return m
}

func (m *mock) on(name string, h http.HandlerFunc) { m.handlers.Store(name, h) }

func reply(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		io.WriteString(w, body)
	}
}

var cellDown = reply(429, `{"code":"cell_unavailable"}`)

// policy serves a policy with strict topics.
func policy(topics ...string) http.HandlerFunc {
	body := `{"cluster":{"strict":false,"authenticated":false}`
	for _, topic := range topics {
		body += `,"topic/` + topic + `":true`
	}
	return reply(200, body+"}")
}

func neighbourOf(t *testing.T, nodes ...*mock) *site {
	away := newSite(t, "cle1")
	for _, m := range nodes {
		away.cfg.Failover.URLs = append(away.cfg.Failover.URLs, "iad1="+m.URL)
	}
	away.start()
	away.awaitState(wire.NeighbourUp)
	return away
}

func (s *site) refresh() response { return s.do("", "POST", "/v1/regions/iad1/refresh", nil) }

func TestResidencyIsConfirmedByEveryCellOfTheNeighbour(t *testing.T) {
	t.Parallel()
	first, second := newMock(t, `{"cell":0}`), newMock(t, `{"cell":1}`)
	s := neighbourOf(t, first, second)
	for i, m := range []*mock{second, first} {
		m.on("refresh", reply(204, ""))
		if r := decode[wire.Residency](s.manage("PUT", "/v1/topics/t/residency", `{"residency":"strict"}`)); len(r.Unconfirmed) != 1-i {
			t.Errorf("%d of 2 cells have the change: %+v", i+1, r)
		}
	}
}

func TestRefusingPartitionIsAskedOnce(t *testing.T) {
	t.Parallel()
	a, b, first := newMock(t, `{"cell":1,"unavailable":[0]}`), newMock(t, `{"cell":2,"unavailable":[0]}`), newMock(t, `{"cell":0}`)
	var refusals atomic.Int32
	for _, m := range []*mock{a, b} {
		m.on("t", func(w http.ResponseWriter, r *http.Request) { refusals.Add(1); cellDown(w, r) })
	}
	first.on("t", func(w http.ResponseWriter, r *http.Request) {
		reply(201, r.Header.Get(cellhttp.HeaderFirstAttempt))(w, r)
	})
	away := neighbourOf(t, a, b, first)
	for range 3 {
		away.send("", "t", "x", cellhttp.HeaderFirstAttempt, "true").want(201, "true")
	}
	if n := refusals.Load(); n != 1 {
		t.Errorf("%d refusals, want 1", n)
	}
}

func TestOneCellsRefusalDoesNotHideAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	second, first := newMock(t, `{"cell":1}`), newMock(t, `{"cell":0}`)
	second.on("t", reply(403, `{"code":"forbidden"}`))
	first.on("t", reply(500, `{"code":"outcome_unknown"}`))
	neighbourOf(t, second, first).send("", "t", "x", wire.HeaderResidency, "strict").want(500, "outcome_unknown")
}

// A node that is starting refuses every request with 429, as a busy one does.
func TestStartingHomeIsDownAndBusyHomeIsUp(t *testing.T) {
	t.Parallel()
	home := newMock(t, `{"cell":0}`)
	away := neighbourOf(t, home)
	home.on("probe", reply(429, `{"code":"no_leader"}`))
	away.awaitState(wire.NeighbourDown)
	home.on("probe", reply(429, `{"code":"overloaded"}`))
	away.awaitState(wire.NeighbourUp)
}

// Cancelling them would make their outcomes unknown.
func TestRefusalLeavesOtherRequestsRunning(t *testing.T) {
	t.Parallel()
	home := newMock(t, `{"cell":0}`)
	away := neighbourOf(t, home)
	home.on("refused", reply(429, `{"code":"no_leader"}`))
	refused := make(chan response, 1)
	home.on("t", func(w http.ResponseWriter, r *http.Request) {
		refused <- away.send("", "refused", "x")
		reply(201, "stored")(w, r)
	})
	running := away.send("", "t", "x")
	(<-refused).want(202, "deferred")
	running.want(201, "stored")
}

func TestDeferralObeysAPolicyThatArrivesDuringTheForward(t *testing.T) {
	t.Parallel()
	home := newMock(t, `{"cell":0}`)
	away := neighbourOf(t, home)
	home.on("t", func(w http.ResponseWriter, r *http.Request) {
		home.on("policy", reply(200, `{"cluster":{"authenticated":true}}`))
		away.refresh()
		cellDown(w, r)
	})
	away.send("", "t", "x").want(401, "")
}

func TestSlowRefreshDoesNotUndoALaterOne(t *testing.T) {
	t.Parallel()
	home := newMock(t, `{"cell":0}`)
	away := neighbourOf(t, home)
	next, polled := context.WithCancel(t.Context())
	defer polled()
	home.on("policy", func(w http.ResponseWriter, r *http.Request) {
		home.on("policy", reply(200, `{"cluster":{"strict":true}}`))
		away.refresh()
		home.on("policy", func(w http.ResponseWriter, r *http.Request) { polled(); cellDown(w, r) })
		policy("other")(w, r)
	})
	<-next.Done()
	away.send("", "t", "x").want(429, "the cluster has strict residency")
}

func TestRelocationIsTheFirstOnlyWithProof(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		headers []string
		// record replaces the record of attempts. ID stands for the cluster's.
		record, want string
	}{
		"unsent":       {record: `{"clusterId":"ID"}`, want: forward.FirstRelocation},
		"new outbox":   {record: `{"clusterId":"ID","incarnation":999999,"floor":9}`, want: forward.FirstRelocation},
		"handed over":  {record: `{"clusterId":"ID"}`, headers: []string{forward.HeaderPublishID, "p"}, want: "true"},
		"restored":     {record: `{"clusterId":"former"}`, want: "true"},
		"another term": {record: `{"clusterId":"ID","term":999}`, want: "true"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			home := newMock(t, `{"cell":0}`)
			away := neighbourOf(t, home)
			home.on("probe", reply(503, ""))
			away.awaitState(wire.NeighbourDown)
			away.send("", "t", "x", c.headers...).want(202, deferred)
			node := away.node.Raft
			record := proto.Document{Table: "relocation", Key: "iad1", Value: []byte(strings.Replace(c.record, "ID", node.Status().ClusterID, 1))}
			if _, err := node.Propose(t.Context(), raft.Proposal{Command: record.AppendTo(nil)}); err != nil {
				t.Fatal(err)
			}
			var got atomic.Value
			home.on("batch", func(w http.ResponseWriter, r *http.Request) {
				got.Store(r.Header.Get(forward.HeaderRelocation))
				w.Write(wire.AppendFrame(nil, nil, nil))
			})
			home.on("probe", reply(200, `{"cell":0}`))
			away.awaitRelocation(0)
			if got.Load() != c.want {
				t.Errorf("got %v, want %s", got.Load(), c.want)
			}
		})
	}
}

func TestBatchThatACellRefusesInPartGoesToAnother(t *testing.T) {
	t.Parallel()
	second, first := newMock(t, `{"cell":1,"leader":true}`), newMock(t, `{"cell":0}`)
	second.on("batch", reply(200, string(wire.AppendFrame(nil, []byte("status: 403\ncode: forbidden\n"), nil))))
	first.on("batch", reply(200, string(wire.AppendFrame(nil, nil, nil))))
	away := neighbourOf(t, second, first)
	away.send("", "t", "x").want(202, deferred)
	away.awaitRelocation(0)
}
