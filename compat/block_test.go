package compat

import (
	"context"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// stoppedBackend gives a read that waits an entry in the moment in which its waiting is ended.
type stoppedBackend struct {
	*fakeBackend
	waiting chan struct{}
	// silent: what became of the read is not known.
	silent bool
}

func (b *stoppedBackend) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	if p.Wait == 0 {
		return b.fakeBackend.Propose(ctx, p)
	}
	b.waiting <- struct{}{}
	select {
	case <-p.Stop:
		if !b.silent {
			read := proto.StreamRead{Key: "k", Entries: []proto.StreamEntry{{ID: proto.StreamID{Ms: 1, Seq: 1}, Fields: [][]byte{[]byte("f"), []byte("v")}}}}
			return raft.Reply{Stream: &proto.StreamResult{Reads: []proto.StreamRead{read}}}, nil
		}
		<-ctx.Done()
	case <-ctx.Done():
	}
	return raft.Reply{}, errs.Of(errs.OutcomeUnknown)
}

// TestEndedWaitIsTold: a blocked XREADGROUP whose waiting is ended tells what it was given, or that this is not known; never
// that there was nothing while entries are pending.
func TestEndedWaitIsTold(t *testing.T) {
	const given, unknown = "*1|*2|$1|k|*1|*2|$3|1-1|*2|$1|f|$1|v", "-" + render.ErrUnknownOutcome
	for _, silent := range []bool{false, true} {
		want := map[bool]string{false: given, true: unknown}[silent]
		b := &stoppedBackend{fakeBackend: newFake(), waiting: make(chan struct{}, 1), silent: silent}
		timer := time.Minute
		if silent {
			timer = 20 * time.Millisecond // which is waited for in vain
		}
		s, addr := start(t, Options{Backend: b, Limits: Limits{RequestTimeout: timer}})
		c := dial(t, addr)
		id := strings.TrimPrefix(c.do("CLIENT", "ID"), ":")
		leader := b.Status().Leader
		setLeader := func(name string) {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.status.Leader = name
		}
		end := map[string]func(){
			"UNBLOCK":       func() { dial(t, addr).want("CLIENT UNBLOCK "+id, ":1") },
			"UNBLOCK ERROR": func() { dial(t, addr).want("CLIENT UNBLOCK "+id+" ERROR", ":1") },
			"a drain":       s.Drain,
		}
		if !silent {
			// With a leader, the read would be kept for the whole request timeout beyond its own.
			end["its time"] = func() { setLeader("") }
		}
		for _, how := range []string{"UNBLOCK", "UNBLOCK ERROR", "its time", "a drain"} {
			block := "0"
			if how == "its time" {
				block = "20"
			}
			c.send("XREADGROUP", "GROUP", "g", "c", "BLOCK", block, "STREAMS", "k", ">")
			<-b.waiting
			if end[how] != nil {
				waitFor(t, "the client to block", func() bool { return s.blocked.Load() == 1 })
				end[how]()
			}
			if got := c.reply(); got != want {
				t.Errorf("ended by %s, silent %v: %s", how, silent, got)
			}
			setLeader(leader)
		}
	}
}

func TestReplyIsSentBeforeNextCommandWaits(t *testing.T) {
	_, addr := nodeServer(t)
	writer := dial(t, addr)
	writer.want("XGROUP CREATE s g $ MKSTREAM", "+OK")
	for _, waits := range []string{"BLPOP b 0", "BRPOPLPUSH b c 0", "XREAD BLOCK 0 STREAMS s $", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "WAIT 5 0"} {
		for first, want := range map[string]string{"BLPOP a 0": "*2|$1|a|$1|x", "PING": "+PONG", "EXISTS a": ":1", "EVAL return(1) 0": ":1", "XADD t 0-0 f v": "-ERR "} {
			writer.do("LPUSH", "a", "x")
			c := dial(t, addr)
			c.raw(first + "\r\n" + waits + "\r\n")
			if got := c.reply(); !strings.HasPrefix(got, want) {
				t.Errorf("%s before %s: %s", first, waits, got)
			}
			c.nc.Close()
		}
	}
}

func TestReplyIsSentBeforeSlowRead(t *testing.T) {
	f, release := newFake(), make(chan struct{})
	f.query = func(proto.Query) (proto.Answer, error) {
		<-release
		return proto.Answer{}, errs.Of(errs.NoLeader)
	}
	_, addr := start(t, Options{Backend: f})
	defer close(release)
	c := dial(t, addr)
	c.raw("PING\r\nXLEN s\r\n")
	c.wantReply("PING", "+PONG")
}
