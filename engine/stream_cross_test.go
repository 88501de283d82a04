package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// twoWorlds is a topic with one message that both protocols work on.
type twoWorlds struct {
	*testLog
	rc proto.Receipt // of the message under an HTTP lease
	id proto.MessageID
}

func leaseHTTP(w *twoWorlds) {
	w.rc = w.do(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries[0].Receipt
}

func leaseByID(w *twoWorlds) {
	w.rc = w.do(&proto.ReceiveID{Topic: "s", Group: "g", ID: w.id, Visibility: time.Minute}).Deliveries[0].Receipt
}

func pendValkey(w *twoWorlds) {
	w.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
	w.readGroup("s", "g", "c", 0)
}

// TestTwoProtocols has a row for each pair of verbs of decision 25: one protocol acts on a message that the other
// one holds, has acknowledged, or is about to be given.
func TestTwoProtocols(t *testing.T) {
	one := proto.StreamID{Ms: uint64(testStart.Wall)}
	receive := func(w *twoWorlds) string {
		r := w.do(&proto.Receive{Topic: "s", Group: "g", Max: 10, Visibility: time.Minute})
		s := r.Code.String()
		for _, d := range r.Deliveries {
			s += fmt.Sprintf(" %s(%d) %s", d.Body, d.Count, d.ContentType)
		}
		return s
	}
	settle := func(op proto.SettleOp, vis time.Duration) func(w *twoWorlds) string {
		return func(w *twoWorlds) string {
			return w.do(&proto.Settle{Topic: "s", Group: "g", Op: op, Visibility: vis, Receipts: []proto.Receipt{w.rc}}).Codes[0].String()
		}
	}
	ack, release, extend := settle(proto.Acknowledge, 0), settle(proto.Release, 0), settle(proto.Extend, time.Minute)
	byID := func(w *twoWorlds) string {
		return w.do(&proto.ReceiveID{Topic: "s", Group: "g", ID: w.id, Visibility: time.Minute}).Code.String()
	}
	read := func(w *twoWorlds) string { return w.readGroup("s", "g", "c", 0) }
	xack := func(w *twoWorlds) string {
		return fmt.Sprint(w.do(&proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{one}}).Count)
	}
	claim := func(w *twoWorlds) string {
		return showEntries(w.do(&proto.StreamClaim{Key: "s", Group: "g", Consumer: "c", IDs: []proto.StreamID{one}, Idle: -1, Time: -1, RetryCount: -1, Force: true}).Stream.Entries)
	}
	autoclaim := func(w *twoWorlds) string {
		return showEntries(w.do(&proto.StreamAutoClaim{Key: "s", Group: "g", Consumer: "c", Count: 10}).Stream.Entries)
	}
	nack := func(w *twoWorlds) string {
		return fmt.Sprint(w.do(&proto.StreamNack{Key: "s", Group: "g", Mode: proto.NackFail, IDs: []proto.StreamID{one}, RetryCount: -1}).Count)
	}
	xdel := func(w *twoWorlds) string {
		return fmt.Sprint(w.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{one}}).Count)
	}
	xtrim := func(w *twoWorlds) string {
		return fmt.Sprint(w.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen}}).Count)
	}
	addTrimmed := func(w *twoWorlds) string {
		return w.do(&proto.StreamAdd{Key: "s", Fields: fieldsOf("a", "b"), Trim: proto.Trim{By: proto.TrimMaxLen}}).Code.String()
	}
	ackdel := func(w *twoWorlds) string {
		r := w.do(&proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{one}, Delete: true})
		return fmt.Sprint(r.Count, r.Stream.Statuses)
	}
	readClaim := func(w *twoWorlds) string {
		r := w.do(&proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "s", New: true}}, Claim: true})
		if r.Stream == nil {
			return "nil"
		}
		return showReads(r.Stream.Reads)
	}
	destroy := func(w *twoWorlds) string {
		return fmt.Sprint(w.group(&proto.StreamGroup{Op: proto.GroupDestroy, Key: "s", Group: "g"}).Count)
	}
	seek := func(to proto.StartKind) func(w *twoWorlds) string {
		return func(w *twoWorlds) string {
			return w.do(&proto.GroupSet{Topic: "s", Group: "g", Seek: true, Start: proto.Start{Kind: to}}).Code.String()
		}
	}
	purge := func(w *twoWorlds) string { return w.do(&proto.Purge{Topic: "s"}).Code.String() }
	setid := func(w *twoWorlds) string {
		return w.group(&proto.StreamGroup{Op: proto.GroupSetID, Key: "s", Group: "g"}).Code.String()
	}
	delconsumer := func(name string) func(w *twoWorlds) string {
		return func(w *twoWorlds) string {
			r := w.group(&proto.StreamGroup{Op: proto.GroupDelConsumer, Key: "s", Group: "g", Consumer: name})
			return fmt.Sprint(r.Code, r.Count)
		}
	}
	del := func(w *twoWorlds) string { return fmt.Sprint(w.do(&proto.KeyDelete{Keys: []string{"s"}}).Count) }
	rename := func(w *twoWorlds) string {
		w.do(&proto.StreamAdd{Key: "other", Fields: fieldsOf("a", "b")})
		return fmt.Sprint(w.do(&proto.KeyRename{From: "other", To: "s"}).Count)
	}
	flush := func(w *twoWorlds) string { return w.do(&proto.Flush{}).Code.String() }
	expire := func(w *twoWorlds) string {
		return fmt.Sprint(w.do(&proto.KeyExpire{Key: "s", By: proto.Deadline{Set: true, Ms: -1}}).Count)
	}
	copyOnto := func(w *twoWorlds) string {
		w.do(&proto.StreamAdd{Key: "other", Fields: fieldsOf("a", "b")})
		return fmt.Sprint(w.copyKey("other", "s", true).Count)
	}
	setOnto := func(w *twoWorlds) string {
		return fmt.Sprint(w.do(&proto.StringSet{Key: "s", Value: []byte("v")}).Count)
	}
	delAcked := func(w *twoWorlds) string {
		return fmt.Sprint(w.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{one}, Refs: proto.Acked, Each: true}).Stream.Statuses)
	}
	lapse := func(w *twoWorlds) string { w.pass(2 * time.Minute); return "" }
	pending := func(w *twoWorlds) string { return w.pendings("s", "g") }

	const body, fields = "ok m(%d) text/plain", "s: 1700000000000-0[body m content-type text/plain]"
	again := func(n int) string { return fmt.Sprintf(body, n) }
	type step struct {
		do   func(w *twoWorlds) string
		want string
	}
	for _, row := range []struct {
		name  string
		first func(w *twoWorlds) // what holds the message
		steps []step
	}{
		{"HTTP lease, XREADGROUP", leaseHTTP, []step{{read, "nil"}, {pending, "1700000000000-0 " + proto.HTTPConsumer + " 0 1"}, {ack, "ok"}}},
		{"HTTP lease, XACK, settle", leaseHTTP, []step{{xack, "1"}, {ack, "message_not_found"}, {receive, "ok"}}},
		{"HTTP lease, XACK, extend", leaseHTTP, []step{{xack, "1"}, {extend, "message_not_found"}, {byID, "already_acknowledged"}}},
		{"HTTP lease, XCLAIM", leaseHTTP, []step{{claim, ""}, {autoclaim, ""}, {ack, "ok"}, {claim, "1700000000000-0[body m content-type text/plain]"}}},
		{"HTTP lease over, XCLAIM", leaseHTTP, []step{{lapse, ""}, {claim, "1700000000000-0[body m content-type text/plain]"}, {ack, "not_holder"}, {receive, "ok"}, {xack, "1"}}},
		{"HTTP lease over, XAUTOCLAIM", leaseHTTP, []step{{lapse, ""}, {autoclaim, "1700000000000-0[body m content-type text/plain]"}, {extend, "not_holder"}, {pending, "1700000000000-0 c 0 2"}}},
		{"HTTP lease over, XREADGROUP", leaseHTTP, []step{{lapse, ""}, {read, fields}, {ack, "not_holder"}, {receive, "ok"}}},
		{"HTTP release, XREADGROUP", leaseHTTP, []step{{release, "ok"}, {read, fields}, {ack, "not_holder"}}},
		{"HTTP lease, XNACK", leaseHTTP, []step{{nack, "0"}, {ack, "ok"}}},
		{"HTTP lease, XDEL", leaseHTTP, []step{{xdel, "1"}, {byID, "message_not_found"}, {ack, "ok"}, {receive, "ok"}}},
		{"HTTP lease, XDEL, lapse", leaseHTTP, []step{{xdel, "1"}, {lapse, ""}, {receive, "ok"}, {read, "nil"}}},
		{"HTTP lease, XTRIM", leaseHTTP, []step{{xtrim, "1"}, {lapse, ""}, {receive, "ok"}, {ack, "message_not_found"}}},
		{"HTTP lease, XADD MAXLEN", leaseHTTP, []step{{addTrimmed, "ok"}, {lapse, ""}, {receive, "ok"}, {ack, "message_not_found"}}},
		{"HTTP lease, XACKDEL", leaseHTTP, []step{{ackdel, "1 [1]"}, {ack, "message_not_found"}, {byID, "message_not_found"}, {lapse, ""}, {receive, "ok"}}},
		{"HTTP lease, XREADGROUP CLAIM", leaseHTTP, []step{{readClaim, "nil"}, {ack, "ok"}, {readClaim, "nil"}}},
		{"HTTP lease over, XREADGROUP CLAIM", leaseHTTP, []step{{lapse, ""}, {readClaim, fields + "(120000,1)"}, {ack, "not_holder"}, {receive, "ok"}, {xack, "1"}}},
		{"HTTP lease, XGROUP DESTROY", leaseHTTP, []step{{destroy, "1"}, {ack, "message_not_found"}, {receive, again(1)}, {ack, "message_not_found"}}},
		{"HTTP lease, XGROUP SETID", leaseHTTP, []step{{setid, "ok"}, {read, "nil"}, {receive, "ok"}, {ack, "ok"}, {receive, "ok"}}},
		{"HTTP ack, XGROUP SETID", leaseHTTP, []step{{ack, "ok"}, {read, "nil"}, {setid, "ok"}, {read, fields}}},
		{"HTTP lease, DELCONSUMER", leaseHTTP, []step{{delconsumer(proto.HTTPConsumer), "reserved_consumer 0"}, {ack, "ok"}}},
		{"HTTP lease, DEL", leaseHTTP, []step{{del, "1"}, {ack, "message_not_found"}, {byID, "message_not_found"}}},
		{"HTTP lease, RENAME onto", leaseHTTP, []step{{rename, "1"}, {ack, "message_not_found"}}},
		{"HTTP lease, FLUSHALL", leaseHTTP, []step{{flush, "ok"}, {extend, "message_not_found"}}},
		{"HTTP lease, EXPIRE", leaseHTTP, []step{{expire, "1"}, {ack, "message_not_found"}}},
		{"HTTP lease, COPY onto", leaseHTTP, []step{{copyOnto, "1"}, {ack, "message_not_found"}}},
		{"HTTP lease, SET onto", leaseHTTP, []step{{setOnto, "1"}, {ack, "message_not_found"}}},
		{"HTTP lease, XDELEX ACKED", leaseHTTP, []step{{delAcked, "[2]"}, {ack, "ok"}, {delAcked, "[1]"}}},
		{"HTTP lease, purge", leaseHTTP, []step{{purge, "ok"}, {ack, "message_not_found"}, {receive, "ok"}}},
		{"HTTP by ID ahead, XREADGROUP", leaseByID, []step{{read, "nil"}, {ack, "ok"}, {read, "nil"}}},
		{"HTTP by ID ahead, XACK", leaseByID, []step{{xack, "1"}, {ack, "message_not_found"}, {read, "nil"}}},
		{"pending, receive", pendValkey, []step{{receive, "ok"}, {byID, "leased_elsewhere"}, {xack, "1"}, {byID, "already_acknowledged"}}},
		{"pending, receive after a day", pendValkey, []step{{func(w *twoWorlds) string { w.pass(24 * time.Hour); return "" }, ""}, {receive, "ok"}, {pending, "1700000000000-0 c 86400000 1"}}},
		{"pending, XNACK, receive", pendValkey, []step{{nack, "1"}, {receive, again(2)}, {xack, "1"}}},
		{"pending, DELCONSUMER, receive", pendValkey, []step{{delconsumer("c"), "ok 1"}, {receive, "ok"}, {byID, "already_acknowledged"}}},
		{"pending, XGROUP SETID, receive", pendValkey, []step{{setid, "ok"}, {receive, "ok"}, {read, "nil"}, {autoclaim, "1700000000000-0[body m content-type text/plain]"}}},
		{"pending, seek to the beginning", pendValkey, []step{{seek(proto.StartBeginning), "ok"}, {pending, ""}, {xack, "0"}, {receive, again(1)}, {read, "nil"}}},
		{"pending, seek to the end", pendValkey, []step{{seek(proto.StartEnd), "ok"}, {pending, ""}, {xack, "0"}, {receive, "ok"}, {read, "nil"}}},
		{"pending, purge", pendValkey, []step{{purge, "ok"}, {pending, ""}, {xack, "0"}, {claim, ""}, {receive, "ok"}}},
		{"pending, XGROUP DESTROY, receive", pendValkey, []step{{destroy, "1"}, {receive, again(1)}, {read, "nil"}}},
		{"pending, XTRIM", pendValkey, []step{{xtrim, "1"}, {pending, "1700000000000-0 c 0 1"}, {receive, "ok"}, {xack, "1"}}},
		{"pending, DEL", pendValkey, []step{{del, "1"}, {xack, "0"}, {byID, "message_not_found"}}},
		{"pending, RENAME onto", pendValkey, []step{{rename, "1"}, {xack, "0"}}},
		{"pending, FLUSHALL", pendValkey, []step{{flush, "ok"}, {xack, "0"}}},
		{"pending, EXPIRE", pendValkey, []step{{expire, "1"}, {xack, "0"}}},
		{"pending, XDEL, by ID", pendValkey, []step{{xdel, "1"}, {byID, "message_not_found"}, {xack, "1"}}},
	} {
		t.Run(row.name, func(t *testing.T) {
			l := openTest(t, Options{})
			defer l.close()
			w := &twoWorlds{testLog: l}
			p := l.do(&proto.Publish{Topic: "s", Messages: messages(0, "m")}).Published
			w.id = p.ID(0)
			row.first(w)
			for i, s := range row.steps {
				if got := s.do(w); got != s.want {
					t.Errorf("step %d: %q, want %q", i+1, got, s.want)
				}
			}
		})
	}
}

// TestTimelineNamesTheHolder: a timeline says which consumer has a message, or had it last.
func TestTimelineNamesTheHolder(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		add := func(ms uint64) proto.MessageID {
			r := l.do(&proto.StreamAdd{Key: "s", By: proto.AddExplicit, ID: sid(ms, 0), Fields: fieldsOf("v", "x")})
			return r.Published.ID(0)
		}
		id := add(1)
		holder := func() string {
			t.Helper()
			again()
			a, err := l.e.Query(proto.Query{Kind: proto.QueryTimeline, Topic: "s", ID: id})
			if err != nil {
				t.Fatal(err)
			}
			g := a.Timeline.Groups[0]
			return fmt.Sprint(g.State, " ", g.Count, " ", g.Consumer)
		}
		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		want(t, "never given", holder(), "ready 0 ")
		l.readGroup("s", "g", "alice", 1)
		want(t, "read", holder(), "leased 1 alice")
		l.do(&proto.StreamClaim{Key: "s", Group: "g", Consumer: "bob", IDs: []proto.StreamID{sid(1, 0)}, RetryCount: -1})
		want(t, "claimed", holder(), "leased 2 bob")
		l.do(&proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(1, 0)}})
		want(t, "acknowledged", strings.Fields(holder())[0], "acknowledged") // a node that was started since knows no more
		id = add(2)
		l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Second})
		want(t, "received", holder(), "leased 1 "+proto.HTTPConsumer)
		l.pass(time.Minute)
		l.do(&proto.Tick{})
		want(t, "lease over", holder(), "ready 1 "+proto.HTTPConsumer)
	})
}

// TestCopiedMessages: what the gateway to a real server has written, and the bridge copied, is the message again.
func TestCopiedMessages(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	published := testStart.Wall - 3_600_000
	l.add("s", sid(uint64(published), 0), "body", "a", "content-type", "text/plain", "x-app", "7", "tercet-expires", "1")
	l.add("s", sid(uint64(published)+1, 0), "body", "b", "content-type", "text/plain", "tercet-published", fmt.Sprint(published-5), "tercet-id", "1")
	l.add("s", sid(uint64(published)+2, 0), "body", "c", "kind", "native")
	l.add("s", sid(uint64(published)+3, 0), "body", "d", "content-type", "text/plain")
	var got []string
	for _, d := range l.do(&proto.Receive{Topic: "s", Group: "g", Max: 10, Visibility: time.Minute}).Deliveries {
		got = append(got, fmt.Sprintf("%s %s %v %d", d.Body, d.ContentType, d.Headers, d.PublishedAt-published))
	}
	want(t, "received", strings.Join(got, "; "), `a text/plain [{x-app 7}] 0; b text/plain [] -5; {"body":"c","kind":"native"} application/json [] 3600000; d text/plain [] 3600000`)
}
