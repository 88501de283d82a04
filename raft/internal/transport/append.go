package transport

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/wal"
)

// retryMin and retryMax bound the backoff before an append is resent to a node that is connected but busy or starting.
const (
	retryMin = 10 * time.Millisecond
	retryMax = 200 * time.Millisecond
)

// AppendEntries implements hraft.Transport. A heartbeat fails after Options.CallTimeout. Any other request waits until the follower
// reconnects, the term ends or the transport is closed. Returning an error would make Raft back off for up to ten seconds, which would
// delay a returning node (decision 9). Resending is safe, because log matching makes an append idempotent within a term.
func (t *Transport) AppendEntries(id hraft.ServerID, _ hraft.ServerAddress, args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) error {
	if isHeartbeat(args) {
		return t.sendHeartbeat(id, args, resp)
	}
	n, err := t.enter(args.Term)
	if err != nil {
		return err
	}
	defer t.leave(n)
	parts, err := encodeAppend(args, t.frameLimit)
	if err != nil {
		return err
	}
	link, err := t.o.Mesh.Link(peer.ID(id), peer.Data)
	if err != nil {
		return err
	}
	t.marks.Lead(args.Term)
	gate := t.o.Log.Position(covers(args))
	for i := range parts {
		r, err := t.appendPart(n, link, id, args.Term, &parts[i])
		if err != nil {
			return err
		}
		*resp = r
		if !r.Success {
			return nil
		}
	}
	return t.leaderGate(gate, n.ctx.Done(), func() error { return context.Cause(n.ctx) })
}

// appendPart sends one frame of an AppendEntries request, and resends it until the follower responds.
func (t *Transport) appendPart(n *tenure, link *peer.Link, id hraft.ServerID, term uint64, p *part) (hraft.AppendEntriesResponse, error) {
	pause := retryMin
	for {
		if err := t.waitUnstalled(n.ctx); err != nil {
			return hraft.AppendEntriesResponse{}, err
		}
		conn, err := link.Conn(n.ctx)
		if err != nil {
			return hraft.AppendEntriesResponse{}, cmp.Or(context.Cause(n.ctx), err)
		}
		sent := time.Now()
		reply, err := conn.Call(n.ctx, kindAppend, t.o.Shard, p.body...)
		var remote *peer.RemoteError
		switch {
		case err == nil:
			r, err := decodeAppendResponse(peer.ID(id), reply)
			if err == nil {
				t.note(id, term, p.last, sent, &r)
			}
			return r, err
		case n.ctx.Err() != nil:
			return hraft.AppendEntriesResponse{}, context.Cause(n.ctx)
		case errors.As(err, &remote) && remote.Code == peer.CodeFailed:
			return hraft.AppendEntriesResponse{}, err
		case errors.As(err, &remote):
			// The follower is starting or busy, so back off before resending.
			if !syncutil.Sleep(n.ctx, pause) {
				return hraft.AppendEntriesResponse{}, context.Cause(n.ctx)
			}
			pause = min(pause*2, retryMax)
		}
		// For any other error the connection was lost, and the next iteration waits for a new one.
	}
}

// note records a follower's response in the table of durable log indexes. It does not wait for the leader's own fsync, because the table
// has a separate row for the leader.
func (t *Transport) note(id hraft.ServerID, term, last uint64, sent time.Time, r *hraft.AppendEntriesResponse) {
	if r.Term != term {
		return
	}
	now := time.Now()
	t.marks.exchanged(id, term, sent, now)
	if r.Success {
		t.marks.timeWrite(id, term, last, sent, now)
		t.marks.matched(id, term, last, now)
	}
}

// leaderGate waits until the leader's disk holds the entries of a request. Raft counts the leader's copy as soon as it is buffered, so
// passing the follower's response to Raft before then could commit an entry that is not durable here.
func (t *Transport) leaderGate(at wal.LSN, cancel <-chan struct{}, cause func() error) error {
	if at == 0 || t.faults.openLeaderGate {
		return nil
	}
	began := time.Now()
	err := t.o.WAL.WaitDurable(at, cancel)
	if t.o.ObserveGate != nil {
		t.o.ObserveGate(true, time.Since(began))
	}
	if err != nil {
		if c := cause(); c != nil {
			return c
		}
	}
	return err
}

// AppendEntriesPipeline implements hraft.Transport.
func (t *Transport) AppendEntriesPipeline(id hraft.ServerID, _ hraft.ServerAddress) (hraft.AppendPipeline, error) {
	link, err := t.o.Mesh.Link(peer.ID(id), peer.Data)
	if err != nil {
		return nil, err
	}
	p := &pipeline{t: t, id: id, link: link, out: make(chan hraft.AppendFuture, t.o.InFlightMax), closed: make(chan struct{})}
	p.mu.cond = sync.NewCond(&p.mu)
	p.ctx, p.cancel = context.WithCancel(t.ctx)
	p.wg.Go(p.connect)
	p.wg.Go(p.deliver)
	return p, nil
}

// pipeline sends one term's appends to one follower without waiting for responses, and passes the responses to Raft in order. It
// survives reconnects by resending the unanswered requests in order. It ends with the term, on Close, or after delivering the first
// unsuccessful response.
type pipeline struct {
	t    *Transport
	id   hraft.ServerID
	link *peer.Link

	ctx    context.Context // ends with the transport or the pipeline
	cancel context.CancelFunc
	closed chan struct{}
	wg     sync.WaitGroup
	out    chan hraft.AppendFuture

	mu struct {
		sync.Mutex
		cond    *sync.Cond // signalled when the list of unanswered frames changes, a response arrives or the pipeline fails
		tenure  *tenure
		stop    func() bool // unregisters the callback that fails the pipeline when the term ends
		conn    *peer.Conn  // nil between connections
		window  []*inflight // sent frames whose responses Raft has not received yet, in order
		bytes   int
		futures []*appendFuture // futures that Raft has not received yet, in order
		broken  error
	}
}

// inflight is one frame of an AppendEntries request that awaits its response.
type inflight struct {
	part
	future   *appendFuture
	final    bool // set for the last frame of a request that was split
	sent     time.Time
	answered bool
	resp     hraft.AppendEntriesResponse
}

// appendFuture implements hraft.AppendFuture.
type appendFuture struct {
	start time.Time
	args  *hraft.AppendEntriesRequest
	resp  *hraft.AppendEntriesResponse
	gate  wal.LSN
	done  chan struct{}
	err   error
}

// Error implements hraft.Future.
func (f *appendFuture) Error() error { <-f.done; return f.err }

// Start implements hraft.AppendFuture.
func (f *appendFuture) Start() time.Time { return f.start }

// Request implements hraft.AppendFuture.
func (f *appendFuture) Request() *hraft.AppendEntriesRequest { return f.args }

// Response implements hraft.AppendFuture.
func (f *appendFuture) Response() *hraft.AppendEntriesResponse { return f.resp }

// AppendEntries implements hraft.AppendPipeline. It blocks while too many requests are unanswered, or this node's disk is stalled.
func (p *pipeline) AppendEntries(args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) (hraft.AppendFuture, error) {
	t := p.t
	if err := p.begin(args.Term); err != nil {
		return nil, err
	}
	if err := t.waitUnstalled(p.ctx); err != nil {
		return nil, p.whyBroken(err)
	}
	parts, err := encodeAppend(args, t.frameLimit)
	if err != nil {
		return nil, err
	}
	f := &appendFuture{start: time.Now(), args: args, resp: resp, gate: t.o.Log.Position(covers(args)), done: make(chan struct{})}
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.mu.broken == nil && len(p.mu.window) > 0 && (len(p.mu.window) >= t.o.InFlightMax || p.mu.bytes >= t.o.InFlightBytesMax) {
		p.mu.cond.Wait()
	}
	if p.mu.broken != nil {
		return nil, p.mu.broken
	}
	p.mu.futures = append(p.mu.futures, f)
	for i := range parts {
		in := &inflight{part: parts[i], future: f, final: i == len(parts)-1, sent: time.Now()}
		p.mu.window = append(p.mu.window, in)
		p.mu.bytes += in.bytes
		if p.mu.conn != nil {
			p.send(in)
		}
	}
	return f, nil
}

// begin binds the pipeline to the term of its first append.
func (p *pipeline) begin(term uint64) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.broken != nil {
		return p.mu.broken
	}
	if p.mu.tenure != nil {
		// After the term, Raft may have built the request from a log that the next leader has changed.
		return context.Cause(p.mu.tenure.ctx)
	}
	n, err := p.t.enter(term)
	if err != nil {
		return err
	}
	p.t.marks.Lead(term)
	p.mu.tenure = n
	p.mu.stop = context.AfterFunc(n.ctx, func() { p.fail(context.Cause(n.ctx)) })
	return nil
}

func (p *pipeline) whyBroken(err error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return cmp.Or(p.mu.broken, err)
}

// send sends a frame on the current connection. p.mu is held. The response is handled on the connection's goroutine.
func (p *pipeline) send(in *inflight) {
	conn := p.mu.conn
	conn.Go(kindAppend, p.t.o.Shard, in.body, func(reply []byte, err error) {
		var remote *peer.RemoteError
		switch {
		case err == nil:
			r, err := decodeAppendResponse(peer.ID(p.id), reply)
			if err != nil {
				conn.Close()
				p.fail(err)
				return
			}
			p.t.note(p.id, in.future.args.Term, in.last, in.sent, &r)
			p.mu.Lock()
			in.resp, in.answered = r, true
			p.mu.cond.Broadcast()
			p.mu.Unlock()
		case errors.As(err, &remote):
			// The follower did not pass this append to Raft, so it may have rejected later ones because of the gap in its log. Abort the
			// pipeline, and let Raft find the follower's last index again.
			p.fail(ErrPipelineAborted)
		}
		// For any other error the connection was lost, and the unanswered frames are resent on the next one.
	})
}

// connect keeps the pipeline connected, and resends the unanswered frames on each new connection.
func (p *pipeline) connect() {
	for {
		conn, err := p.link.Conn(p.ctx)
		if err != nil {
			p.fail(err)
			return
		}
		if err := p.t.waitUnstalled(p.ctx); err != nil {
			p.fail(err)
			return
		}
		p.mu.Lock()
		if p.mu.broken != nil {
			p.mu.Unlock()
			return
		}
		p.mu.conn = conn
		for _, in := range p.mu.window {
			if !in.answered {
				p.send(in)
			}
		}
		p.mu.Unlock()
		select {
		case <-conn.Done():
		case <-p.ctx.Done():
		}
		p.mu.Lock()
		p.mu.conn = nil
		p.mu.Unlock()
	}
}

// deliver passes responses to Raft in order, each once the leader's own disk has its entries.
func (p *pipeline) deliver() {
	for {
		p.mu.Lock()
		for p.mu.broken == nil && (len(p.mu.window) == 0 || !p.mu.window[0].answered) {
			p.mu.cond.Wait()
		}
		if p.mu.broken != nil {
			p.mu.Unlock()
			return
		}
		in := p.mu.window[0]
		p.mu.window = slices.Delete(p.mu.window, 0, 1) // reslicing would keep the entries in memory
		p.mu.bytes -= in.bytes
		p.mu.cond.Broadcast()
		p.mu.Unlock()

		f := in.future
		if in.resp.Success && !in.final {
			continue
		}
		if in.resp.Success {
			if err := p.t.leaderGate(f.gate, p.ctx.Done(), func() error { return nil }); err != nil {
				p.fail(err)
				return
			}
		}
		*f.resp = in.resp
		p.mu.Lock()
		if p.mu.broken != nil {
			p.mu.Unlock()
			return
		}
		p.mu.futures = slices.Delete(p.mu.futures, 0, 1)
		p.mu.Unlock()
		close(f.done)
		select {
		case p.out <- f:
		case <-p.closed:
			return
		}
		if !in.resp.Success {
			// End the pipeline, because Raft stops reading responses after an unsuccessful one, and delivering another would block for
			// ever.
			p.fail(ErrPipelineAborted)
			return
		}
	}
}

// fail ends the pipeline: nothing more is sent, repeated or delivered.
func (p *pipeline) fail(err error) {
	p.mu.Lock()
	if p.mu.broken != nil {
		p.mu.Unlock()
		return
	}
	p.mu.broken = err
	futures := p.mu.futures
	p.mu.futures, p.mu.window, p.mu.bytes = nil, nil, 0
	n, stop := p.mu.tenure, p.mu.stop
	p.mu.cond.Broadcast()
	p.mu.Unlock()
	p.cancel()
	if n != nil {
		stop()
		p.t.leave(n)
	}
	for _, f := range futures {
		f.err = err
		close(f.done)
	}
}

// Consumer implements hraft.AppendPipeline.
func (p *pipeline) Consumer() <-chan hraft.AppendFuture { return p.out }

// Close implements hraft.AppendPipeline. It waits for the pipeline's goroutines, then delivers one failed response to stop Raft's
// reading goroutine. Raft normally stops that itself, but not if its sender exited because the log could not be read.
func (p *pipeline) Close() error {
	p.fail(hraft.ErrPipelineShutdown)
	p.mu.Lock()
	select {
	case <-p.closed:
	default:
		close(p.closed)
	}
	p.mu.Unlock()
	p.wg.Wait()
	for last := (&appendFuture{args: new(hraft.AppendEntriesRequest), resp: new(hraft.AppendEntriesResponse)}); ; {
		select {
		case p.out <- last:
			return nil
		default:
		}
		select {
		case <-p.out: // the channel is full: drop an old response to make room
		default:
		}
	}
}
