package transport

import (
	"context"
	"errors"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/internal/peer"
)

// startRaft plays a Raft that starts in a term, and takes requests only when the test does.
func (m *member) startRaft(t *testing.T, term uint64) {
	m.ObserveTerm(term)
	m.SetHeartbeatHandler(func(hraft.RPC) { t.Error("a heartbeat ran beside Raft's main loop") })
}

func (m *member) beat(to *member, term uint64) (resp hraft.AppendEntriesResponse, err error) {
	err = m.AppendEntries(to.id, "", &hraft.AppendEntriesRequest{RPCHeader: m.header(), Term: term}, &resp)
	return resp, err
}

// Heartbeats wait for neither Raft nor the disk. They count for reads, and not for the watermark.
func TestHeartbeats(t *testing.T) {
	ms := members(t, 2)
	leader, follower := ms[0], ms[1]
	if _, err := leader.beat(follower, 5); err == nil {
		t.Error("answered without raft")
	}
	follower.startRaft(t, 5)
	follower.disk.append(9)
	follower.disk.stall(time.Hour)
	before := time.Now()
	for range 2 * inboxMax {
		if resp, err := leader.beat(follower, 5); err != nil || !resp.Success || resp.Term != 5 {
			t.Fatalf("%+v, %v", resp, err)
		}
	}
	if m := leader.marks.Match(follower.id); m != 0 {
		t.Errorf("a heartbeat proved %d", m)
	}
	term, confirmed := leader.marks.Confirmed()
	if term != 5 || confirmed.Before(before) {
		t.Errorf("confirmed %s in term %d", confirmed, term)
	}
	// A candidate of that term becomes a follower by this one.
	if a := follower.accept(t); string(a.ID) != string(leader.id) || follower.DecodePeer(a.Addr) != leader.LocalAddr() || !isHeartbeat(a) {
		t.Errorf("got %+v", a)
	}
	none(t, follower.Consumer(), "heartbeats piled up in Raft's queue")

	follower.ObserveTerm(9)
	if resp, err := leader.beat(follower, 5); err != nil || resp.Term != 9 || resp.Success {
		t.Errorf("%+v, %v", resp, err)
	}
	if _, at := leader.marks.Confirmed(); !at.Equal(confirmed) {
		t.Error("a response from a newer term confirmed this one")
	}
}

// With the real library: a leader that has had the next leader's heartbeat logs no more commands.
func TestDeposedLeaderLogsNothing(t *testing.T) {
	w := newWorld(t)
	alone := servers(nodeName(0))
	old := w.start(nodeName(0), emptyDisks()[0], nodeOptions{bootstrap: &alone})
	t.Cleanup(old.stop)
	old.awaitState(t, hraft.Leader)
	patient := old.raft.ReloadableConfig()
	patient.HeartbeatTimeout, patient.ElectionTimeout = time.Hour, time.Hour
	if err := errors.Join(old.raft.ReloadConfig(patient), old.raft.Barrier(0).Error()); err != nil {
		t.Fatal(err)
	}
	last := old.raft.LastIndex()
	if resp, err := w.puppet(nodeName(1)).beat(&member{id: old.id}, 9); err != nil || !resp.Success {
		t.Fatalf("%+v, %v", resp, err)
	}
	if err := old.raft.Apply([]byte("x"), 0).Error(); !errors.Is(err, hraft.ErrNotLeader) || old.raft.LastIndex() != last {
		t.Errorf("the log grew from %d to %d in the next leader's term: %v", last, old.raft.LastIndex(), err)
	}
}

func TestConfirmLeadership(t *testing.T) {
	for _, c := range []struct {
		name string
		// A follower in an older term is silent, because nobody plays its Raft.
		terms             [2]uint64
		stalled, confirms bool
	}{
		{"both follow", [2]uint64{5, 5}, false, true},
		{"the first is silent", [2]uint64{4, 5}, false, true},
		{"the first has a newer term", [2]uint64{6, 5}, false, true},
		{"neither follows", [2]uint64{6, 4}, false, false},
		{"the leader's disk is stalled", [2]uint64{5, 5}, true, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			ms := members(t, 3)
			leader, ctx := ms[0], patient(t)
			leader.marks.Lead(5)
			for i, f := range ms[1:] {
				f.startRaft(t, c.terms[i])
				testenv.Eventually(t, "a connection", func() bool { return leader.mesh.Connected(peer.ID(f.id)) })
			}
			if c.stalled {
				leader.disk.stall(time.Hour)
			}
			rounds := 2 * probesMax * remeasureEvery
			if !c.confirms {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, 20*hedgeAfter)
				defer cancel()
				rounds = 1
			}
			for range rounds {
				if err := leader.ConfirmLeadership(ctx, 5, time.Now()); (err == nil) != c.confirms {
					t.Fatalf("got %v", err)
				}
			}
			if queued := len(ms[1].Consumer()); queued > probesMax {
				t.Errorf("%d probes wait at one follower", queued)
			}
		})
	}
}
