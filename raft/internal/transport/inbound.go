package transport

import (
	"context"
	"errors"
	"fmt"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/wal"
)

// HandleRequest implements peer.Handler. It never blocks, except on a snapshot's own connection.
func (t *Transport) HandleRequest(r *peer.Request) {
	var err error
	switch purpose := r.Session.Purpose(); {
	case purpose == peer.Control && r.Kind == kindHeartbeat:
		err = t.takeHeartbeat(r)
	case purpose == peer.Control && r.Kind == kindVote:
		err = take(t, r, decodeVote, func(v *hraft.RequestVoteResponse) []byte { return encodeVerdict(v.Term, v.Granted) })
	case purpose == peer.Control && r.Kind == kindPreVote:
		err = take(t, r, decodePreVote, func(v *hraft.RequestPreVoteResponse) []byte { return encodeVerdict(v.Term, v.Granted) })
	case purpose == peer.Control && r.Kind == kindTimeoutNow:
		if t.stalled() {
			// Refuse to start an election: with a stalled disk this node could not commit, so the leader must pick another successor.
			r.Fail(peer.CodeFailed, ErrStalled.Error())
			return
		}
		err = take(t, r, decodeTimeoutNow, func(*hraft.TimeoutNowResponse) []byte { return nil })
	case purpose == peer.Data && r.Kind == kindAppend:
		err = t.takeAppend(r)
	case purpose == peer.Snapshot:
		err = t.takeSnapshot(r)
	default:
		err = fmt.Errorf("kind %d on a %s connection", r.Kind, purpose)
	}
	if err != nil {
		r.Session.Close(&peer.FrameError{Reason: err.Error()})
	}
}

// handOver queues a request for Raft. It returns false if the queue is full.
func (t *Transport) handOver(rpc hraft.RPC) bool {
	select {
	case t.consumer <- rpc:
		return true
	default:
		return false
	}
}

// Deliver queues a request for this node's own Raft, as if a peer had sent it, and discards the response.
// Like any request, it is lost if the queue is full.
func (t *Transport) Deliver(request hraft.WithRPCHeader) {
	t.handOver(hraft.RPC{Command: request, RespChan: make(chan hraft.RPCResponse, 1)})
}

// take passes a small request to Raft and sends Raft's response. Votes need not wait for the disk here: the stable store syncs the term and
// the vote before Raft responds, and that also syncs all earlier entries, which are in the same WAL.
func take[Req, Resp any](t *Transport, r *peer.Request, decode func(peer.ID, []byte) (*Req, error), encode func(*Resp) []byte) error {
	req, err := decode(r.Session.Remote().ID, r.Body)
	if err != nil {
		return err
	}
	answer := make(chan hraft.RPCResponse, 1)
	if !t.handOver(hraft.RPC{Command: req, RespChan: answer}) {
		r.Fail(peer.CodeBusy, "raft has too many requests")
		return nil
	}
	return t.spawn(func() {
		select {
		case a := <-answer:
			if resp, ok := responseOf[Resp](r, a); ok {
				r.Reply(encode(resp))
			}
		case <-r.Session.Done():
		case <-t.ctx.Done():
		}
	})
}

// responseOf returns Raft's response to the request r. If Raft returned an error or no response, it fails r and reports false.
func responseOf[Resp any](r *peer.Request, a hraft.RPCResponse) (*Resp, bool) {
	resp, ok := a.Response.(*Resp)
	if a.Error != nil {
		r.Fail(peer.CodeFailed, a.Error.Error())
	} else if !ok {
		r.Fail(peer.CodeFailed, "raft did not respond")
	}
	return resp, ok && a.Error == nil
}

func (t *Transport) spawn(f func()) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.closed {
		return hraft.ErrTransportShutdown
	}
	t.wg.Go(f)
	return nil
}

// responder sends the responses to one connection's AppendEntries requests, in order, each once its entries are on disk.
type responder struct {
	t       *Transport
	session *peer.Session
	queue   chan *pendingAppend
	ctx     context.Context // ends with the connection or the transport
}

// pendingAppend is an append that was passed to Raft and awaits its response.
type pendingAppend struct {
	r      *peer.Request
	answer chan hraft.RPCResponse
	covers uint64
	bytes  int64
}

// commitObserver is a Log that wants the leader's commit index, also where that is beyond its entries.
type commitObserver interface{ LeaderCommitted(index uint64) }

func (t *Transport) takeAppend(r *peer.Request) error {
	req, err := decodeAppend(r.Session.Remote().ID, r.Body)
	if err != nil {
		return err
	}
	if len(req.Entries) > 0 && t.o.Paused != nil && t.o.Paused() {
		r.Fail(peer.CodeBusy, "the disk is nearly full")
		return nil
	}
	if l, ok := t.o.Log.(commitObserver); ok {
		l.LeaderCommitted(req.LeaderCommitIndex)
	}
	if !t.faults.skipClamp {
		clampCommit(req)
	}
	t.supersede(req.Term)
	a, err := t.responderOf(r.Session)
	if err != nil {
		r.Fail(peer.CodeUnbound, err.Error())
		return nil
	}
	h := &pendingAppend{r: r, answer: make(chan hraft.RPCResponse, 1), covers: covers(req), bytes: int64(len(r.Body))}
	if t.inboxBytes.Add(h.bytes) > inboxBytesMax && t.inboxBytes.Load() > h.bytes {
		t.inboxBytes.Add(-h.bytes)
		r.Fail(peer.CodeBusy, "too many bytes are waiting for raft")
		return nil
	}
	// Check for room in the response queue before passing the request to Raft, so that responses are queued in the order in which Raft gets
	// the requests. Only this connection's goroutine adds to the queue, so the room cannot disappear.
	if len(a.queue) == cap(a.queue) {
		t.inboxBytes.Add(-h.bytes)
		r.Fail(peer.CodeBusy, "too many requests of one connection are waiting for raft")
		return nil
	}
	if !t.handOverAppend(req, h.answer) {
		t.inboxBytes.Add(-h.bytes)
		r.Fail(peer.CodeBusy, "raft has too many requests")
		return nil
	}
	a.queue <- h
	if a.ctx.Err() != nil {
		a.finish() // the goroutine that sends responses may have stopped before this append was queued, so release the queue here
	}
	return nil
}

// handOverAppend queues an append for Raft, after removing the entries that this node's snapshot already covers (Options.Compacted). Those
// are committed, so they match any valid leader's. Without this, Raft would reject the append, and the leader would step back through its
// log one entry at a time.
func (t *Transport) handOverAppend(req *hraft.AppendEntriesRequest, answer chan hraft.RPCResponse) bool {
	if base := t.o.Compacted; base != 0 && req.PrevLogEntry <= base {
		t.mu.Lock() // held until the append is queued, so that an incoming snapshot cannot reach Raft before it
		defer t.mu.Unlock()
		if !t.mu.overtaken {
			req.Entries = req.Entries[min(base-req.PrevLogEntry, uint64(len(req.Entries))):]
			req.PrevLogEntry, req.PrevLogTerm = 0, 0
			if len(req.Entries) == 0 {
				req.LeaderCommitIndex = 0 // nothing to commit: the commit index is within this node's snapshot, which is applied
			}
		}
	}
	return t.handOver(hraft.RPC{Command: req, RespChan: answer})
}

// Commit tells this follower's Raft that the leader of term has committed index, which is an entry of
// that term. The library's leader would only say so with its next entry, or after its CommitTimeout.
// Raft gets the append without entries that the leader could have sent, and checks it as usual.
func (t *Transport) Commit(leader hraft.ServerID, addr hraft.ServerAddress, term, index uint64) {
	header := hraft.RPCHeader{ProtocolVersion: hraft.ProtocolVersionMax, ID: []byte(leader), Addr: encodeAddress(leader, addr)}
	t.handOverAppend(&hraft.AppendEntriesRequest{
		RPCHeader: header, Term: term, PrevLogEntry: index, PrevLogTerm: term, LeaderCommitIndex: index,
	}, make(chan hraft.RPCResponse, 1))
}

// responderOf returns the responder that answers a connection's AppendEntries requests, creating it on the first one.
func (t *Transport) responderOf(s *peer.Session) (*responder, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if a := t.mu.answers[s]; a != nil {
		return a, nil
	}
	if t.mu.closed {
		return nil, hraft.ErrTransportShutdown
	}
	ctx, cancel := context.WithCancel(s.Context())
	a := &responder{t: t, session: s, queue: make(chan *pendingAppend, inboxMax), ctx: ctx}
	t.mu.answers[s] = a
	stop := context.AfterFunc(t.ctx, cancel)
	t.wg.Go(func() {
		defer stop()
		a.run(ctx)
		cancel()
		t.mu.Lock()
		delete(t.mu.answers, s)
		t.mu.Unlock()
		a.finish()
	})
	return a, nil
}

// finish drops the queued appends and releases their bytes from the limit on unanswered requests.
func (a *responder) finish() {
	for {
		select {
		case h := <-a.queue:
			a.t.inboxBytes.Add(-h.bytes)
		default:
			return
		}
	}
}

func (a *responder) run(ctx context.Context) {
	t := a.t
	for {
		var h *pendingAppend
		select {
		case h = <-a.queue:
		case <-ctx.Done():
			return
		}
		var answer hraft.RPCResponse
		select {
		case answer = <-h.answer:
		case <-ctx.Done():
			t.inboxBytes.Add(-h.bytes)
			return
		}
		t.inboxBytes.Add(-h.bytes)
		resp, ok := responseOf[hraft.AppendEntriesResponse](h.r, answer)
		if !ok {
			continue
		}
		if resp.Success && !t.faults.openFollowerGate {
			if err := t.followerGate(ctx, t.o.Log.Position(h.covers)); err != nil {
				// The sync failed or the connection ended. Success must never be reported, so close the connection.
				if errors.Is(err, wal.ErrCanceled) {
					err = peer.ErrClosed
				}
				a.session.Close(err)
				return
			}
		}
		h.r.Reply(encodeAppendResponse(resp))
	}
}

// followerGate waits until the WAL is durable up to the entries that this follower's response will confirm.
func (t *Transport) followerGate(ctx context.Context, at wal.LSN) error {
	if at == 0 {
		return nil
	}
	began := time.Now()
	err := t.o.WAL.WaitDurable(at, ctx.Done())
	if t.o.ObserveGate != nil {
		t.o.ObserveGate(false, time.Since(began))
	}
	return err
}
