package transport

import (
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/raft/internal/peer"
)

// relayEvery is the shortest time between two heartbeats that are relayed to Raft. A leader that
// serves reads sends thousands per second.
const relayEvery = 10 * time.Millisecond

// heartbeats is the state of the receiving side.
type heartbeats struct {
	started atomic.Bool

	mu sync.Mutex
	// relayed gets Raft's response to the heartbeat that was relayed last, at relayedAt.
	relayed   chan hraft.RPCResponse
	relayedAt time.Time
}

// SetHeartbeatHandler implements hraft.Transport. The handler is never called: it can change the
// term and the role beside Raft's main loop, which then logs commands under another leader's term.
func (t *Transport) SetHeartbeatHandler(func(hraft.RPC)) { t.beats.started.Store(true) }

// takeHeartbeat leaves a heartbeat of a new term to Raft, and answers all others itself. The response
// states only this node's term, which holds however busy Raft or the disk is.
func (t *Transport) takeHeartbeat(r *peer.Request) error {
	req, err := decodeHeartbeat(r.Session.Remote().ID, r.Body)
	if err != nil {
		return err
	}
	if !t.beats.started.Load() {
		r.Fail(peer.CodeUnbound, "raft has not started")
		return nil
	}
	t.mu.Lock()
	term := t.mu.term
	t.mu.Unlock()
	if req.Term > term {
		t.supersede(req.Term)
		return take(t, r, decodeHeartbeat, func(resp *hraft.AppendEntriesResponse) []byte {
			t.ObserveTerm(resp.Term) // the log store does not report the term that it starts with
			return encodeAppendResponse(resp)
		})
	}
	if req.Term == term {
		t.relay(req)
	}
	r.Reply(encodeAppendResponse(&hraft.AppendEntriesResponse{Term: term, Success: req.Term == term}))
	return nil
}

// relay passes a heartbeat on, so that Raft keeps following its sender. At most one is queued.
func (t *Transport) relay(req *hraft.AppendEntriesRequest) {
	b := &t.beats
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.relayed != nil && (len(b.relayed) == 0 || time.Since(b.relayedAt) < relayEvery) {
		return
	}
	if answer := make(chan hraft.RPCResponse, 1); t.handOver(hraft.RPC{Command: req, RespChan: answer}) {
		b.relayed, b.relayedAt = answer, time.Now()
	}
}
