package gateway

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/wire"
)

// policy is a group's settings on a cluster, and the flags of a gateway.
type policy struct {
	MaxDeliveries int             `json:"maxDeliveries"`
	Park          settings.Choice `json:"park"`
}

const on, off = settings.On, settings.Off

// deliveryRules are scenarios of "action => result" lines. See queue.do for the actions.
var deliveryRules = []struct {
	name string
	policy
	script string
}{
	{"a poison message takes no other with it", policy{2, off}, `
		send bad b c
		receive max=10 => bad#1 b#1 c#1
		pass 90
		send new
		receive max=10 => bad#2 new#1
		receive max=10 => b#2
		receive max=10 => c#2
		ack b c new
		pass 90
		receive
		lost => max_deliveries=1`},
	{"retries of a deployment wait their turn too", policy{2, off}, `
		send a b deployment=old
		receive max=10 => a#1 b#1
		pass 90
		receive deployment=new
		ack a => lease_expired
		receive max=10 deployment=old => a#2
		receive max=10 deployment=old => b#2`},
	{"a message that was never sent costs no delivery", policy{1, off}, `
		send a
		receive => a#1
		takeback a
		receive => a#1`},
	{"a dead letter says how its last delivery ended", policy{2, on}, `
		send a b c
		receive max=10 => a#1 b#1 c#1
		release a b c reason=first
		id a b c => a#2 b#2 c#2
		release a reason=second
		release b
		pass 90
		ack c => not_in_flight
		parked => a#2 released (second) b#2 released (released without a reason) c#2 lease_expired (the lease ran out)
		drop a => 1
		redrive b => 1
		receive => b#3
		pass 700000
		parked => b#3 expired (the retention was too short for another delivery)
		lost => dead_letter_expired=1 dropped=1`},
	{"a redriven message that nobody receives is parked again", policy{1, on}, `
		send a retention=600
		receive => a#1
		release a reason=no
		redrive a => 1
		pass 700000
		parked => a#1 expired (no)`},
	{"by default a dead letter outlives only a default retention", policy{MaxDeliveries: 1}, `
		send a
		send named retention=600
		receive max=10 => a#1 named#1
		release a named reason=no
		parked => a#1 released (no) named#1 released (no)
		pass 90000
		parked => a#1 released (no)
		ack a => message_not_found
		lost => dead_letter_expired=1`},
	{"by default a message that fails until it expires is a dead letter", policy{}, `
		send a
		send named retention=600
		receive max=10 => a#1 named#1
		release a named reason=no
		pass 90000
		parked => a#1 expired (no)
		lost => expired=1`},
	{"each expired message is lost once", policy{0, off}, `
		send leased unread acknowledged retention=600
		receive lease=3600 => leased#1
		id acknowledged => acknowledged#1
		ack acknowledged
		pass 700
		lost => expired=2
		receive
		lost => expired=2`},
	{"a lease ends with its message", policy{0, off}, `
		send a retention=600
		send b
		receive lease=3600 => a#1
		receive concurrency=1 => concurrency_limit (retry later)
		pass 700
		receive concurrency=1 => b#1`},
	{"a peek by ID sees the group's state", policy{0, off}, `
		send a
		receive => a#1
		id a lease=0 => leased_elsewhere (retry later)
		release a
		id a lease=0 => a#2
		id a => a#2
		ack a
		id a lease=0 => already_acknowledged`},
	{"a delayed message belongs to its deployment", policy{0, off}, `
		send a delay=600 deployment=old
		id a deployment=new => message_not_found
		id a => not_yet_visible (retry later)
		pass 700
		receive lease=0 => a#1
		id a lease=0 => a#1`},
	{"a message has its default retention after its delay", policy{0, off}, `
		send a delay=86400
		pass 172000
		receive lease=0 => a#1
		pass 2000
		receive`},
	{"a duplicate names its original", policy{0, off}, `
		send a b key=k
		id b => duplicate of a
		id b lease=0 => duplicate of a
		receive max=10 => a#1`},
	{"dead letters are in publish order", policy{1, on}, `
		send a b c
		receive max=10 => a#1 b#1 c#1
		release c reason=no
		pass 5
		release b a reason=no
		parked => a#1 released (no) b#1 released (no) c#1 released (no)`},
	{"skipped messages keep their order across deployments", policy{0, off}, `
		send a deployment=y
		send b deployment=x
		send c
		send d deployment=y
		receive deployment=z
		receive max=10 lease=0 => a#1 b#1 c#1 d#1
		receive max=10 => a#1 b#1 c#1 d#1
		release d for=10
		release b for=20
		release a for=30
		pass 90
		receive deployment=z
		receive max=10 lease=0 => d#2 b#2 a#2 c#2
		receive deployment=y => d#2
		receive max=10 => b#2 a#2 c#2`},
	{"a message trimmed before its delivery is lost", policy{0, off}, `
		send a b c d e f
		receive => a#1
		id c => c#1
		ack a c
		trim 2
		receive => e#1
		ack e
		lost => removed=2
		trim 0
		lost => removed=3
		receive
		lost => removed=3`},
	{"a delayed message that expires unseen is lost", policy{0, off}, `
		send a b delay=300 retention=600
		pass 700
		lost => expired=2
		receive
		lost => expired=2`},
	{"a response holds 7 MiB", policy{0, off}, `
		send a b c d e f g h i bytes=1000000
		receive max=10 => a#1 b#1 c#1 d#1 e#1 f#1 g#1
		receive max=10 => h#1 i#1`},
	{"a receive in frames is not limited to ten", policy{2, off}, `
		send a b c d e f g h i j k l
		frames => 12
		pass 90
		frames => 12`},
}

//tier:processes
func TestDeliveryRules(t *testing.T) {
	testenv.Integration(t)
	for name, backend := range map[string]backend{"cluster": clusterBackend(t), "gateway": gatewayBackend(t)} {
		for i, rule := range deliveryRules {
			t.Run(name+"/"+rule.name, func(t *testing.T) {
				q := backend(t, fmt.Sprint("t", i), rule.policy)
				for line := range strings.Lines(strings.TrimSpace(rule.script)) {
					action, want, _ := strings.Cut(strings.TrimSpace(line), " => ")
					if got := q.do(action); got != want {
						t.Errorf("%s: %q, want %q", action, got, want)
					}
				}
			})
		}
	}
}

// TestSameAsCluster compares the results of random actions. They are a minute apart, and each lease, delay and retention ends
// in the middle of a minute of its own, so that real time does not matter.
func TestSameAsCluster(t *testing.T) {
	testenv.Integration(t)
	rnd := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	cluster, gateway := clusterBackend(t), gatewayBackend(t)
	for i, p := range []policy{{0, off}, {1, on}, {2, off}, {2, on}, {3, on}, {}, {MaxDeliveries: 2}} {
		topic := fmt.Sprint("t", i)
		c, g := cluster(t, topic, p), gateway(t, topic, p)
		var trace []string
		do := func(action ...any) {
			text := fmt.Sprint(action...)
			want, got := c.do(text), g.do(text)
			trace = append(trace, text+" => "+want)
			if got != want {
				t.Fatalf("%+v\n%s\nthe gateway: %s", p, strings.Join(trace, "; "), got)
			}
		}
		taken, sent := map[int]bool{}, 0
		for minute := range 200 {
			after := func(least int) int {
				n := least + rnd.IntN(8)
				for taken[minute+n] {
					n++
				}
				taken[minute+n] = true
				return 60*n + 30
			}
			m := fmt.Sprint("m", max(sent-rnd.IntN(5), 1))
			switch n := rnd.IntN(20); {
			case n < 3 || sent == 0:
				sent++
				do("send m", sent, " retention=", after(15+rnd.IntN(30)))
			case n < 7:
				do("receive max=", 1+rnd.IntN(4), " concurrency=", 1+rnd.IntN(6), " lease=", after(0))
			case n < 9:
				do("id ", m, " lease=", after(0))
			case n < 12:
				do("release ", m, " for=", after(0), " reason=", []string{"", "no"}[rnd.IntN(2)])
			case n < 13:
				do("extend ", m, " for=", after(0))
			case n < 17:
				do([]string{"ack ", "takeback ", "redrive ", "drop "}[n-13], m)
			default:
				do([]string{"parked", "receive max=3 lease=0", "id lease=0 " + m}[n-17])
			}
			do("pass 60")
		}
		for range 2 {
			do("pass 400000")
			do("parked")
			do("lost")
		}
		if !strings.Contains(strings.Join(trace, " "), "#2") {
			t.Errorf("%+v: nothing was redelivered", p)
		}
	}
}

func TestNativeReadIsNoLoss(t *testing.T) {
	testenv.Integration(t)
	mock, registry := startServerless(t), prometheus.NewRegistry()
	a := openServer(t, Options{Target: mock.target, Registerer: registry}, server.Options{Registerer: registry, Gatherer: registry}, contact.Options{})
	a.none("t", "g")
	a.send("t", "a")
	mock.Do("XREADGROUP", "GROUP", "g", "native", "NOACK", "STREAMS", "t", ">")
	for want := range 2 {
		mock.Do("XTRIM", "t", "MAXLEN", "0")
		a.sweep("t")
		if got := int(a.metric(`tercet_gateway_lost_total{reason="removed"}`)); got != want {
			t.Errorf("%d lost, want %d", got, want)
		}
		a.send("t", "unread")
	}
	// The gateway reads again before its next audit.
	for topic, commands := range map[string][]string{
		"older":   {"XREADGROUP GROUP g tercet STREAMS older >"},
		"moved":   {"XGROUP SETID moved g $"},
		"deleted": {"XREADGROUP GROUP g native NOACK STREAMS deleted >", "XTRIM deleted MAXLEN 0"},
	} {
		a.none(topic, "g")
		a.none(topic, "g")
		a.send(topic, "a")
		for _, command := range commands {
			mock.Do(strings.Fields(command)...)
		}
		a.send(topic, "b")
		a.one(topic, "g", "b")
		a.sweep(topic)
		if got := a.metric(`tercet_gateway_lost_total{reason="removed"}`); got != 1 {
			t.Fatalf("%s: %v lost, want 1", topic, got)
		}
	}
}

// queue is the group "g" of a topic, on a cluster or a gateway. Messages are named by their bodies.
type queue struct {
	*api
	backend       server.Backend
	topic         string
	pass          func(time.Duration)
	trim          func(length uint64)
	lost          func() map[string]uint64
	ids, receipts map[string]string
}

type backend func(t *testing.T, topic string, p policy) *queue

func newQueue(a *api, b server.Backend, topic string) *queue {
	a.none(topic, "g")
	return &queue{api: a, backend: b, topic: topic, ids: map[string]string{}, receipts: map[string]string{}}
}

func clusterBackend(t *testing.T) backend {
	node := nodetest.Start(t, 1)[0]
	s, err := server.New(server.Options{Backend: node, Limits: server.Limits{RequestTimeout: time.Minute}})
	if err != nil {
		t.Fatal(err)
	}
	h := httptest.NewServer(s)
	t.Cleanup(func() { h.Close(); s.Close() })
	return func(t *testing.T, topic string, p policy) *queue {
		q := newQueue(&api{t: t, url: h.URL, client: h.Client()}, node, topic)
		settings, _ := json.Marshal(p)
		q.admin("PATCH", "", string(settings), new(any))
		q.admin("PATCH", "", `{"parkedUndeliveredBytesMax":1}`, new(any)) // a gateway keeps only what it has delivered
		q.pass = func(d time.Duration) {
			q.propose(&proto.Advance{By: d})
			q.propose(&proto.Advance{By: time.Millisecond}) // Delayed messages become visible with the next log entry.
		}
		q.trim = func(length uint64) {
			q.propose(&proto.StreamTrim{Key: topic, Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: length}})
		}
		q.lost = func() map[string]uint64 {
			var g wire.Group
			q.admin("GET", "", "", &g)
			return g.LostByReason
		}
		return q
	}
}

func gatewayBackend(t *testing.T) backend {
	mock := startServerless(t)
	return func(t *testing.T, topic string, p policy) *queue {
		registry := prometheus.NewRegistry()
		o := Options{Target: mock.target, MaxDeliveries: p.MaxDeliveries, Park: p.Park, Registerer: registry}
		mock.databases++
		o.Target.Database = mock.databases
		a := openServer(t, o, server.Options{Registerer: registry, Gatherer: registry}, contact.Options{})
		mock.Do("-n", strconv.Itoa(mock.databases), "SET", tasksKey, "no set, so that only the test sweeps")
		q := newQueue(a, a.g, topic)
		q.trim = func(length uint64) {
			mock.Do("-n", strconv.Itoa(o.Target.Database), "XTRIM", topic, "MAXLEN", fmt.Sprint(length))
		}
		q.pass = func(d time.Duration) {
			mock.ahead.Add(int64(d))
			if err := a.g.syncClock(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		q.lost = func() map[string]uint64 {
			// Entry IDs do not follow the mock's clock, so each sweep must begin anew.
			mock.Do("-n", strconv.Itoa(o.Target.Database), "HDEL", keysOf(topic, "")[3], "swept:0")
			a.sweep(topic)
			lost := map[string]uint64{}
			for _, reason := range lossReasons {
				lost[reason] = uint64(a.metric(`tercet_gateway_lost_total{reason="` + reason + `"}`))
			}
			return lost
		}
		return q
	}
}

func (q *queue) admin(method, path, body string, into any) {
	got := q.status(200, q.call(method, "/v1/topics/"+q.topic+"/groups/g"+path, body, "Content-Type", "application/json"))
	if err := json.Unmarshal([]byte(got.body), into); err != nil {
		q.t.Fatal(err)
	}
}

func (q *queue) propose(c proto.Command) raft.Reply {
	reply, err := q.backend.Propose(q.t.Context(), raft.Proposal{Command: c.AppendTo(nil)})
	if err != nil {
		q.t.Fatal(err)
	}
	return reply
}

var optionHeaders = map[string]string{
	"max": "Vqs-Max-Messages", "lease": "Vqs-Visibility-Timeout-Seconds", "concurrency": "Vqs-Max-Concurrency", "key": "Vqs-Idempotency-Key",
	"deployment": "Vqs-Deployment-Id", "retention": "Vqs-Retention-Seconds", "delay": "Vqs-Delay-Seconds",
}

// do runs "verb operands… option=value…" once for each operand, and returns what a client learns.
func (q *queue) do(action string) string {
	words, options := strings.Fields(action), map[string]string{"for": "0"}
	var operands, headers, results []string
	for _, word := range words[1:] {
		if name, value, ok := strings.Cut(word, "="); !ok {
			operands = append(operands, word)
		} else {
			options[name] = value
			if optionHeaders[name] != "" {
				headers = append(headers, optionHeaders[name], value)
			}
		}
	}
	if len(operands) == 0 {
		operands = []string{""}
	}
	for _, operand := range operands {
		results = append(results, q.act(words[0], operand, options, headers)...)
	}
	return strings.Join(results, " ")
}

func (q *queue) act(verb, m string, options map[string]string, headers []string) (results []string) {
	group := "/api/v3/topic/" + q.topic + "/consumer/g"
	lease := group + "/lease/" + q.receipts[m]
	switch verb {
	case "send":
		size, _ := strconv.Atoi(options["bytes"])
		q.ids[m] = q.send(q.topic, m+strings.Repeat(" ", size), headers...)
	case "receive", "id":
		if verb == "id" {
			group += "/id/" + q.ids[m]
		}
		got := q.call("POST", group, "", append(headers, "Accept", ndjson)...)
		if got.status != 200 {
			return q.failure(got)
		}
		for _, d := range parse(q.t, got) {
			name := strings.TrimSpace(string(d.Body))
			results = append(results, fmt.Sprint(name, "#", d.Count))
			if options["lease"] != "0" {
				q.receipts[name] = d.Receipt
			}
		}
	case "frames":
		return []string{strconv.Itoa(len(q.propose(&proto.Receive{Topic: q.topic, Group: "g", Max: 100, Visibility: time.Minute}).Deliveries))}
	case "ack":
		return q.failure(q.call("DELETE", lease, ""))
	case "extend":
		return q.failure(q.call("PATCH", lease, `{"visibilityTimeoutSeconds":`+options["for"]+`}`))
	case "release":
		return q.failure(q.call("PATCH", lease, fmt.Sprintf(`{"visibilityTimeoutSeconds":%s,"release":true,"reason":%q}`, options["for"], options["reason"])))
	case "takeback": // as the server does when it cannot write the response, so no client has the receipt
		if receipt, err := proto.NewSealer(q.backend.Secret()).ParseReceipt(q.receipts[m]); err == nil {
			q.propose(&proto.Settle{Topic: q.topic, Group: "g", Op: proto.TakeBack, Receipts: []proto.Receipt{receipt}})
			delete(q.receipts, m)
		}
	case "redrive", "drop":
		var changed wire.ParkedChanged
		q.admin("POST", "/parked/"+verb, `{"messageIds":["`+q.ids[m]+`"]}`, &changed)
		return []string{fmt.Sprint(changed.Count)}
	case "parked":
		for from, more := uint64(0), true; more; more = from != 0 {
			var page wire.Parked
			q.admin("GET", fmt.Sprint("/parked?limit=2&from=", from), "", &page)
			for _, p := range page.Messages {
				results = append(results, fmt.Sprintf("%s#%d %s (%s)", p.Body, p.Deliveries, p.Reason, p.LastError))
			}
			from = page.Next
		}
	case "trim":
		length, _ := strconv.ParseUint(m, 10, 64)
		q.trim(length)
	case "lost":
		for reason, n := range q.lost() {
			if n > 0 {
				results = append(results, fmt.Sprint(reason, "=", n))
			}
		}
		slices.Sort(results)
	case "pass":
		seconds, _ := strconv.Atoi(m)
		q.pass(time.Duration(seconds) * time.Second)
	default:
		q.t.Fatalf("unknown action %q", verb)
	}
	return results
}

func (q *queue) failure(got answer) []string {
	if got.status < 300 {
		return nil
	}
	var e struct{ Code, OriginalMessageID string }
	if err := json.Unmarshal([]byte(got.body), &e); err != nil || got.status >= 500 {
		q.t.Fatalf("%d %s", got.status, got.body)
	}
	for name, id := range q.ids {
		if id == e.OriginalMessageID {
			e.Code += " of " + name
		}
	}
	if wait, _ := strconv.Atoi(got.head.Get("Retry-After")); wait > 1 {
		e.Code += " (retry later)"
	}
	return []string{e.Code}
}
