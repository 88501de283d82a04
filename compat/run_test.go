package compat

import (
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// TestRuns: XADDs that stand together in a pipeline and differ in their fields alone are one command, and so are XACKs in one group;
// each has its reply, at its place, whatever stands between them.
func TestRuns(t *testing.T) {
	b := newFake()
	var got []string
	seq := uint64(0)
	b.submit = func(cmd proto.Command, done func(raft.Reply, error)) {
		if ack, ok := cmd.(*proto.StreamAck); ok {
			got = append(got, fmt.Sprint("ack", ack.Group, len(ack.IDs)))
			r := raft.Reply{Stream: &proto.StreamResult{}}
			for _, id := range ack.IDs { // entries of odd milliseconds are pending
				status := proto.StatusNotFound
				if id.Ms%2 == 1 {
					status = proto.StatusDeleted
					r.Count++
				}
				if ack.Each {
					r.Stream.Statuses = append(r.Stream.Statuses, status)
				}
			}
			done(r, nil)
			return
		}
		add, ok := cmd.(*proto.StreamAdd)
		if !ok {
			got = append(got, fmt.Sprintf("%T", cmd))
			done(raft.Reply{}, nil)
			return
		}
		n := 1 + len(add.More)
		got = append(got, fmt.Sprint(add.Key, n))
		var r raft.Reply
		r.Published.Stream = proto.StreamID{Ms: 1, Seq: seq}
		switch add.Key {
		case "part": // every other one is refused
			r.Codes = make([]errs.Code, n)
			for i := range n {
				if i%2 == 1 {
					r.Codes[i] = errs.TopicFull
				} else {
					seq++
				}
			}
		case "full":
			done(raft.Reply{}, errs.Of(errs.Overloaded))
			return
		default:
			seq += uint64(n)
		}
		done(r, nil)
	}
	_, addr := start(t, Options{Backend: b})
	c := dial(t, addr)
	for _, test := range []struct{ name, in, commands, replies string }{
		{"one", "XADD a * f v", "a1", "0"},
		{"three", "XADD a * f 1;XADD a * f 2;XADD a * f 3 g 4", "a3", "0 1 2"},
		{"streams", "XADD a * f 1;XADD b * f 2;XADD b * f 3;XADD a * f 4", "a1 b2 a1", "0 1 2 3"},
		{"an ID", "XADD a * f 1;XADD a 5-1 f 2;XADD a * f 3", "a1 a1 a1", "0 1 2"},
		{"trimming", "XADD a MAXLEN 5 * f 1;XADD a MAXLEN 5 * f 2;XADD a MAXLEN 6 * f 3;XADD a NOMKSTREAM * f 4", "a2 a1 a1", "0 1 2 3"},
		{"an error between", "XADD a * f 1;XADD a * f;XADD a * f 2", "a1 a1", "0 -ERR 1"},
		{"a reply between", "XADD a * f 1;PING;XADD a * f 2", "a1 a1", "0 +PONG 1"},
		{"a command between", "XADD a * f 1;XDEL a 1-1;XADD a * f 2", "a1 *proto.StreamDelete a1", "0 :0 1"},
		{"silence", "XADD a * f 1;CLIENT REPLY SKIP;XADD a * f 2;XADD a * f 3", "a1 a1 a1", "0 2"},
		{"refused in part", "XADD part * f 1;XADD part * f 2;XADD part * f 3", "part3", "0 -ERR 1"},
		{"an XACK", "XACK a g 1", "ackg1", ":1"},
		{"XACKs", "XACK a g 1;XACK a g 2;XACK a g 3;XACK a h 1;XACK b h 2", "ackg3 ackh1 ackh1", ":1 :0 :1 :1 :0"},
		{"XACKs of several", "XACK a g 1;XACK a g 1 3 5;XACK a g 2;XACK a g;XACK a g 1", "ackg1 ackg3 ackg1 ackg1", ":1 :3 :0 -ERR :1"},
		{"XACKs and XADDs", "XACK a g 1;XADD a * f 1;XADD a * f 2;XACK a g 2;XACK a g 1", "ackg1 a2 ackg2", ":1 0 1 :0 :1"},
		{"refused", "XADD full * f 1;XADD full * f 2", "full2", "-TRYAGAIN -TRYAGAIN"},
	} {
		t.Run(test.name, func(t *testing.T) {
			got, seq = nil, 0
			c.t = t
			var in strings.Builder
			for command := range strings.SplitSeq(test.in, ";") {
				in.Write(encodeCommand(strings.Fields(command)...))
			}
			c.raw(in.String())
			for i, want := range strings.Fields(test.replies) {
				if want[0] >= '0' && want[0] <= '9' {
					want = "$3|1-" + want
				}
				if reply := c.reply(); !strings.HasPrefix(reply, want) {
					t.Errorf("reply %d is %s, want %s", i, reply, want)
				}
			}
			if all := strings.Join(got, " "); all != test.commands {
				t.Errorf("commands are %s, want %s", all, test.commands)
			}
		})
	}
}

// TestGetThenDelete: a GET in a pipeline that has to be asked once more, over a change of leaders, still finds what the DEL behind it removes.
func TestGetThenDelete(t *testing.T) {
	for line, reply := range map[string]string{"DEL k": ":1", "RENAME k j": "+OK"} {
		t.Run(line, func(t *testing.T) { testGetThen(t, line, reply) })
	}
}

func replyOf(v kv.Value) raft.Reply {
	return raft.Reply{Stream: &proto.StreamResult{Value: v.AppendTo(nil)}}
}

func testGetThen(t *testing.T, line, reply string) {
	b := newFake()
	var deleted atomic.Bool
	held := make(chan func(raft.Reply, error), 2)
	b.submit = func(cmd proto.Command, done func(raft.Reply, error)) {
		if call, ok := cmd.(*proto.Call); ok && kv.Lookup(call.Args[0]).Deletes() {
			deleted.Store(true)
			done(replyOf(map[string]kv.Value{":1": kv.Int(1), "+OK": kv.OK}[reply]), nil)
			return
		}
		held <- done
	}
	b.query = func(proto.Query) (proto.Answer, error) {
		a := proto.Answer{Stream: &proto.StreamAnswer{Value: kv.Null.AppendTo(nil)}}
		if !deleted.Load() {
			a.Stream.Value = new(kv.Bulk([]byte("v"))).AppendTo(nil)
		}
		return a, nil
	}
	s, addr := start(t, Options{Backend: b})
	c := dial(t, addr)
	id, _ := strconv.ParseUint(strings.TrimPrefix(c.do("CLIENT", "ID"), ":"), 10, 64)
	c.raw("SET other 1 NX\r\nGET k\r\n" + line + "\r\n")
	set, get := <-held, <-held
	waitFor(t, line, func() bool {
		conn := s.clients.get(id)
		return conn.replies.Status().Waiting || deleted.Load()
	})
	set(replyOf(kv.OK), nil)
	get(raft.Reply{}, errs.Of(errs.OutcomeUnknown))
	for _, want := range []string{"+OK", "$1|v", reply} {
		if got := c.reply(); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

func TestMergedSetsKeepTheirOwnOutcomes(t *testing.T) {
	t.Parallel()
	node := nodetest.Start(t, 1)[0]
	_, addr := start(t, Options{Backend: node})
	raise := (&seal.Command{Op: seal.Raise, Topic: "t", Epoch: 1}).Encode()
	if r, err := node.Propose(t.Context(), raft.Proposal{Command: raise}); err != nil || r.Code != errs.OK {
		t.Fatal(r.Code, err)
	}
	steps := [][2]string{
		{"SET a 1 EX 100", "+OK"}, {"XADD s 1-1 f v", "$3|1-1"}, {"SET a 2", "+OK"}, {"SET t v", "-" + render.CodeText(errs.Moved)},
		{"SET s 3", "+OK"}, {"SET " + strings.Repeat("k", limits.KeyBytesMax+1) + " v", "-" + render.CodeText(errs.InvalidName)},
		{"SET b 4", "+OK"}, {"SET b 5", "+OK"}, {"SET b 6 NX", "$-1"}, {"SET c 7", "+OK"}, {"XADD u 1-* f v", "$3|1-0"},
		{"SET d 8", "+OK"}, {"SELECT 1", "+OK"}, {"SET a 9", "+OK"}, {"SET e 9", "+OK"}, {"SELECT 0", "+OK"},
		{"TTL a", ":-1"}, {"MGET a s b c d", "*5|$1|2|$1|3|$1|5|$1|7|$1|8"}, {"EXISTS e", ":0"},
		{"SET t alone", "-" + render.CodeText(errs.Moved)}, {"EXISTS t", ":0"},
		{"SELECT 1", "+OK"}, {"SET t 1", "+OK"}, {"SET t 2", "+OK"}, {"GET t", "$1|2"}, {"SELECT 0", "+OK"},
		{"SETEACH a 1", "-ERR unknown command 'SETEACH', with args beginning with: 'a' '1' "},
	}
	for i := range 1000 {
		steps = append(steps, [2]string{fmt.Sprint("SET k", i, " ", i), "+OK"})
	}
	for i := range 1000 {
		steps = append(steps, [2]string{fmt.Sprint("INCR k", i), fmt.Sprint(":", i+1)})
	}
	var lines []string
	for _, step := range steps {
		lines = append(lines, step[0])
	}
	for i, reply := range dial(t, addr).together(lines...) {
		if reply != steps[i][1] {
			t.Errorf("%.40s: %s, want %s", lines[i], reply, steps[i][1])
		}
	}

	// A silent SELECT puts no reply between the SETs.
	c := dial(t, addr)
	c.raw("CLIENT REPLY OFF\r\nSET x 0\r\nSELECT 1\r\nSET x 1\r\nCLIENT REPLY ON\r\n")
	c.wantReply("CLIENT REPLY ON", "+OK")
	c.check([][2]string{{"GET x", "$1|1"}, {"SELECT 0", "+OK"}, {"GET x", "$1|0"}})
}
