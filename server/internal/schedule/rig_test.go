package schedule

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/goleak"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/backup"
	"tercet.dev/tercet/server/wire"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// patience only guards against hangs.
const patience = 2 * time.Minute

// The tests begin at 00:30 on this day. The virtual clock also runs in real time, so they keep half an hour away from hourly ticks.
const day = "2060-01-05T"

// hooked is a node whose ticks a test can intercept.
type hooked struct {
	*raft.Node
	// onTick, if set, replaces the next proposal of a tick. propose performs it.
	onTick atomic.Pointer[func(propose func() (raft.Reply, error)) (raft.Reply, error)]
	// pageReads counts the queries for pages of schedules.
	pageReads atomic.Int64
}

func (h *hooked) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	if proto.Kind(p.Command[0]) == proto.CmdConditionalPublish {
		if hook := h.onTick.Swap(nil); hook != nil {
			return (*hook)(func() (raft.Reply, error) { return h.Node.Propose(ctx, p) })
		}
	}
	return h.Node.Propose(ctx, p)
}

func (h *hooked) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	if q.Table == table && q.Key == "" {
		h.pageReads.Add(1)
	}
	return h.Node.Query(ctx, q)
}

// A rig is a node with a scheduler, an HTTP server and a client.
type rig struct {
	t    testing.TB
	node *hooked
	s    *Scheduler
	url  string
	*api.Client
}

// newRig returns a rig of one node at the start of the test day. Its scheduler is not running.
func newRig(t testing.TB) *rig {
	t.Helper()
	r := rigOf(t, nodetest.Start(t, 1)[0])
	r.jump(day + "00:30:00Z")
	return r
}

func rigOf(t testing.TB, node *raft.Node) *rig {
	t.Helper()
	r := &rig{t: t, node: &hooked{Node: node}}
	r.s = New(r.node, nil, hclog.NewNullLogger())
	r.url, r.Client = r.serve(server.Options{}, "")
	return r
}

// serve starts another HTTP server for the rig.
func (r *rig) serve(o server.Options, token string) (string, *api.Client) {
	r.t.Helper()
	o.Backend, o.VirtualClock, o.Limits.RequestTimeout = r.node.Node, true, patience
	o.Extensions = append(o.Extensions, r.s.Extension(), backup.Extension(r.node.Node))
	srv, err := server.New(o)
	r.check(err)
	web := httptest.NewServer(srv)
	c, err := api.New(api.Options{Servers: []string{web.URL}, Token: token, Patience: patience})
	r.check(err)
	r.t.Cleanup(func() {
		c.Close()
		http.DefaultClient.CloseIdleConnections()
		web.Close()
		srv.Close()
	})
	return web.URL, c
}

// startNode starts a single node on a data directory.
func startNode(t *testing.T, dir string) *raft.Node {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n, err := raft.Start(t.Context(), raft.Config{
		Name: "n1", Dir: dir, PeerAddr: l.Addr().String(), PeerListeners: []net.Listener{l},
		WALSegmentSize: 8 << 20, MemoryBudget: 64 << 20, DiskReserve: 1 << 20, VirtualClock: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	until(t, "the node is ready", func() bool { return n.Ready() == nil })
	return n
}

func (r *rig) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// run runs the scheduler until stop is called or the test ends.
func (r *rig) run() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { r.s.Run(ctx) })
	stop = func() { cancel(); running.Wait() }
	r.t.Cleanup(stop)
	return stop
}

// jump moves the cluster's clock in one step, as an outage does.
func (r *rig) jump(to string) {
	r.t.Helper()
	now, err := r.s.askStatus(r.t.Context())
	r.check(err)
	_, err = propose(r.t.Context(), r.node, &proto.Advance{By: at(to).Sub(now.Now) + time.Millisecond})
	r.check(err)
}

// advance moves the virtual clock through the API, which needs a running scheduler.
func (r *rig) advance(by time.Duration) {
	r.t.Helper()
	r.check(r.AdvanceClock(r.t.Context(), by))
}

// put creates or replaces a schedule. By default it is hourly, and publishes to the topic of its name.
func (r *rig) put(name string, spec wire.ScheduleSpec) wire.Schedule {
	r.t.Helper()
	if spec.Topic == "" {
		spec.Topic = name
	}
	if spec.Cron == "" {
		spec.Cron = "@hourly"
	}
	s, err := r.PutSchedule(r.t.Context(), name, spec, false)
	r.check(err)
	return s
}

// tick attempts one tick, as a leader does.
func (r *rig) tick(name string) errs.Code {
	_, err := r.s.tick(r.t.Context(), name)
	return errs.CodeOf(err)
}

// messages returns a topic's live messages.
func (r *rig) messages(topic string) (all []proto.Delivery) {
	r.t.Helper()
	for q := (proto.Query{Kind: proto.QueryBrowse, Topic: topic, Max: 1000}); ; {
		a, err := r.node.Query(r.t.Context(), q)
		if errs.CodeOf(err) == errs.TopicNotFound {
			return nil
		}
		r.check(err)
		all, q.From = append(all, a.Messages...), a.Next
		if q.From == 0 {
			return all
		}
	}
}

func header(m *proto.Delivery, name string) string {
	if i := slices.IndexFunc(m.Headers, func(h proto.Header) bool { return h.Name == name }); i >= 0 {
		return m.Headers[i].Value
	}
	return ""
}

// expect checks a topic's messages. Each is written as its due time, after "FIRST.." if ticks were missed. Whole hours of the test day are
// shortened to the hour.
func (r *rig) expect(topic, want string) {
	r.t.Helper()
	var got []string
	short := func(s string) string {
		if rest, ok := strings.CutPrefix(s, day); ok {
			return strings.TrimSuffix(rest, ":00:00Z")
		}
		return s
	}
	for _, m := range r.messages(topic) {
		text := short(header(&m, wire.HeaderScheduleDue))
		if since := header(&m, wire.HeaderScheduleMissedSince); since != "" {
			text = short(since) + ".." + text
		}
		got = append(got, text)
	}
	if strings.Join(got, " ") != want {
		r.t.Fatalf("topic %s has %q, want %q", topic, got, want)
	}
}

var until = testenv.Eventually
