package compat

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

const setEvents = "CONFIG SET notify-keyspace-events "

// eventWatcher is a subscriber of keyspace notifications.
type eventWatcher struct{ subscriber, writer *client }

// watchEvents subscribes to a pattern, after the given commands.
func watchEvents(t *testing.T, addr, pattern string, first ...string) eventWatcher {
	w := eventWatcher{dial(t, addr), dial(t, addr)}
	w.mark() // the node then knows that all earlier writes are committed
	w.subscriber.together(append(first, "PSUBSCRIBE "+pattern, "SSUBSCRIBE end", "PING")...)
	return w
}

// mark sends a message through the log.
func (w eventWatcher) mark() { w.writer.want("EVAL redis.call('spublish','end','') 0", "$-1") }

// next returns the channel and the payload of a message.
func (w eventWatcher) next() string {
	w.subscriber.nc.SetDeadline(time.Now().Add(time.Minute))
	v, err := readValue(w.subscriber.r)
	if err != nil {
		w.subscriber.t.Fatal(err)
	}
	return v.list[len(v.list)-2].text + " " + v.list[len(v.list)-1].text
}

// take returns the messages of all writes since the last call.
func (w eventWatcher) take() (events []string) {
	w.mark()
	for e := w.next(); e != "end "; e = w.next() {
		events = append(events, e)
	}
	return events
}

// want compares take with a list in which the channels of database 0's events have no prefix.
func (w eventWatcher) want(events string) {
	w.subscriber.t.Helper()
	if got := strings.ReplaceAll(strings.Join(w.take(), ", "), "__keyevent@0__:", ""); got != events {
		w.subscriber.t.Errorf("events\n got %.400s\nwant %.400s", got, events)
	}
}

func TestKeyEventsSetting(t *testing.T) {
	_, addr := nodeServer(t)
	c, w := dial(t, addr), watchEvents(t, addr, "*")
	const failed = "-ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - "
	c.want("MULTI", "+OK")
	c.do("CONFIG", "SET", "notify-keyspace-events", "")
	c.check([][2]string{
		{setEvents + "Ex", "+QUEUED"}, {"EXEC", "*2|+OK|-ERR notify-keyspace-events cannot be set inside a transaction"},
		{setEvents + "KEAm", failed + "the event class 'm' (key misses) is not supported…"},
		{setEvents + "KEA maxmemory 1", "-ERR CONFIG SET failed…"},
		{setEvents + "KEA notify-keyspace-events Ex", failed + "duplicate parameter"},
		{"SET off 1", "+OK"},
		{setEvents + "E$ at-least-once-pops q", "+OK"},
		{"CONFIG GET notify-* at-least-*", "*4|$18|at-least-once-pops|$1|q|$22|notify-keyspace-events|$2|$E"},
		{"SET on 1 EX 999", "+OK"},
	})
	c.do("CONFIG", "SET", "notify-keyspace-events", "")
	c.want("SET off 2", "+OK")
	w.want("set on")
}

func TestKeyEventsAreRefusedWithAnUpstream(t *testing.T) {
	_, upstream := nodeServer(t)
	_, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0], Upstream: Target(upstream), UpstreamKeep: []string{"q:*"}})
	if got := dial(t, addr).do(strings.Fields(setEvents + "Ex")...); !strings.Contains(got, "subscriptions go to the upstream") {
		t.Error(got)
	}
}

func TestKeyEventsOfEachWayToWrite(t *testing.T) {
	s, addr := nodeServer(t)
	c, w := dial(t, addr), watchEvents(t, addr, "*", "HELLO 3")
	c.want(setEvents+"EA", "+OK")

	c.together("MULTI", "SET a 1", "PUBLISH c m", "XADD s * f v", "LPUSH a x", "DEL a", "EXEC")
	w.want("set a, c m, xadd s, del a")
	c.together("WATCH a", "SET a 1", "MULTI", "DEL a", "EXEC")
	w.want("set a")
	c.do("EVAL", "redis.call('del', 'a') redis.call('publish', 'c', 'm') redis.call('xadd', 's', '*', 'f', 'v') "+
		"redis.call('select', 12) redis.call('incr', 'a') error('late')", "0")
	w.want("del a, c m, xadd s, __keyevent@12__:incrby a")
	c.together("XADD s IDMP p 1 * f v", "XADD s IDMP p 1 * f v", "XADD s DELAY 999999 * f v")
	w.want("xadd s")
	c.together("INCREX n EX 999", "INCREX n BYFLOAT 1 PERSIST", "INCREX n UBOUND 1", "DELEX n IFNE 0")
	w.want("incrby n, expire n, incrbyfloat n, persist n, del n")

	// This command exceeds an apply step, and its events a log entry.
	mset, want := []string{"MSET"}, []string{}
	for i := range 5000 {
		key := fmt.Sprintf("%0900d", i)
		mset, want = append(mset, key, ""), append(want, "set "+key)
	}
	c.do(mset...)
	w.want(strings.Join(want, ", "))

	for _, patterns := range []string{"none", "q"} {
		c.want("CONFIG SET at-least-once-pops "+patterns, "+OK")
		worker := dial(t, addr)
		worker.send("BRPOP", "q", "0")
		waitFor(t, "the blocked pop", func() bool { return s.blocked.Load() == 1 })
		c.want("LPUSH q job", ":1")
		worker.reply()
		worker.want("PING", "+PONG")
		w.want("lpush q, rpop q, del q")
	}
}

func TestKeyEventsOfExpiryAndNoneOfHTTP(t *testing.T) {
	s, addr := nodeServer(t)
	c, w := dial(t, addr), watchEvents(t, addr, "*")
	propose := func(cmd proto.Command) {
		if r, err := s.backend.Propose(t.Context(), raft.Proposal{Command: cmd.AppendTo(nil)}); err != nil || r.Code != errs.OK {
			t.Fatal(r.Code, err)
		}
	}
	c.want(setEvents+"EA", "+OK")
	propose(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{ContentType: "text/plain", Retention: time.Hour}}})
	propose(&proto.TopicDelete{Topic: "t"})
	w.want("")

	c.together("XADD s * f v", "EXPIRE s 1000", "SET a 1 EX 1001", "HSETEX h EX 1002 FIELDS 1 f v", "HSET g kept v",
		"HSETEX g EX 1003 FIELDS 1 f v", "SELECT 3", "SET b 1 EX 1004")
	w.take()
	propose(&proto.Advance{By: time.Hour})
	for _, want := range []string{"0__:expired s", "0__:expired a", "0__:hexpired h", "0__:del h", "0__:hexpired g", "3__:expired b"} {
		if got := w.next(); got != "__keyevent@"+want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	w.want("")
}

func TestKeyEventsNeedReadPermission(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.want(setEvents+"KEA", "+OK")
	c.want("ACL SETUSER u on >p +@all &* %R~r* %W~w*", "+OK")
	w := watchEvents(t, addr, "*", "AUTH u p")
	c.together("MSET r 1 w 1 other 1", "RENAME r secret")
	w.want("__keyspace@0__:r set, set r, __keyspace@0__:r rename_from, rename_from r")
	c.want("ACL SETUSER u resetkeys ~w", "+OK")
	c.want("MSET r 1 w 1", "+OK")
	w.want("__keyspace@0__:w set, set w")
}

func TestKeyEventsFollowTheWriteAtEachNode(t *testing.T) {
	nodes, _, addrs := threeServers(t, Limits{})
	dial(t, addrs[1]).want(setEvents+"E$", "+OK")
	var watchers []eventWatcher
	for _, addr := range addrs {
		c := subscribeAt(t, addr)
		c.together("SUBSCRIBE __keyevent@0__:set", "PING")
		watchers = append(watchers, eventWatcher{subscriber: c})
	}
	const writes = 30
	for i := range writes {
		dial(t, addrs[i%3]).send("SET", fmt.Sprint(i), "v")
	}
	for range writes {
		var keys []string
		for n, w := range watchers {
			keys = append(keys, strings.Fields(w.next())[1])
			if a, err := nodes[n].StaleQuery(proto.Query{Kind: proto.QueryString, Topic: keys[n]}); err != nil || a.Stream.Value == nil {
				t.Errorf("node %d announced %s before it had it: %v", n, keys[n], err)
			}
		}
		if len(slices.Compact(slices.Clone(keys))) != 1 {
			t.Errorf("the nodes' orders differ: %v", keys)
		}
	}
}
