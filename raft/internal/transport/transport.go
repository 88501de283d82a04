package transport

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	hclog "github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/wal"
)

// Errors that the transport returns to Raft.
var (
	// ErrStalled means that this node's disk has not synced for too long, so it neither leads nor campaigns.
	ErrStalled = errors.New("transport: request not sent: this node is stalled")
	// ErrPipelineAborted means that a pipeline ended because the follower rejected a request or was busy. Raft continues without
	// pipelining.
	ErrPipelineAborted = errors.New("transport: append pipeline aborted")
)

// Log is the part of this node's log store that is needed to delay responses until entries are on disk. *logstore.Store implements it.
type Log interface {
	// Position returns the WAL position that must be durable for the log to be durable up to index, or 0 if it already is.
	Position(index uint64) wal.LSN
	// Durable returns the newest index that is on disk together with everything before it.
	Durable() uint64
}

// WAL is the part of the write-ahead log that is needed to delay responses until entries are on disk. *wal.WAL implements it.
type WAL interface {
	// Written returns the position after everything appended so far.
	Written() wal.LSN
	// WaitDurable waits until everything before lsn is on disk.
	WaitDurable(lsn wal.LSN, cancel <-chan struct{}) error
	// Unsynced returns the number of bytes waiting for an fsync, and how long they have waited without any progress.
	Unsynced() (bytes int64, stalled time.Duration)
}

// Options configure a Transport. A zero duration or limit selects the default given in its comment.
type Options struct {
	// Mesh carries the frames, and Shard is the Raft group that this transport serves.
	Mesh  *peer.Mesh
	Shard uint16
	// Address is where the other nodes reach this one, and is sent with every request.
	Address hraft.ServerAddress
	// Log and WAL are this node's log store and write-ahead log.
	Log Log
	WAL WAL
	// Compacted, if not zero, is the last index of this node's snapshot, when the log holds only later entries. The leader may not know of
	// that snapshot and may resend entries that it covers. The node's term must be at least the one in which that index was committed.
	Compacted uint64
	// OnAdvance, if set, is called whenever the log index that the required nodes have on disk, or the time at which a majority last
	// confirmed the leadership, advances. Calls do not overlap or go backwards. It runs on connection goroutines and must not block.
	OnAdvance func(Advance)
	// ObserveGate, if not nil, is told how long each response was delayed for an fsync, on the follower's or leader's side.
	ObserveGate func(leader bool, held time.Duration)
	// Paused, if set, reports whether this node must take no entries.
	Paused func() bool
	// Logger is the parent of the transport's logger.
	Logger hclog.Logger

	// CallTimeout bounds heartbeats, pre-votes and TimeoutNow, the wait for a connection included: 500 ms.
	CallTimeout time.Duration
	// StallMax is how long the disk may go without a sync before the node stops sending heartbeats, appends and vote requests:
	// limits.StallMax.
	StallMax time.Duration
	// InFlightMax and InFlightBytesMax bound the unanswered appends of one pipeline: 64 and 32 MiB.
	InFlightMax      int
	InFlightBytesMax int
}

func (o *Options) fill() {
	if o.CallTimeout <= 0 {
		o.CallTimeout = 500 * time.Millisecond
	}
	if o.StallMax <= 0 {
		o.StallMax = limits.StallMax
	}
	if o.InFlightMax <= 0 {
		o.InFlightMax = 64
	}
	if o.InFlightBytesMax <= 0 {
		o.InFlightBytesMax = 32 << 20
	}
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
}

// inboxMax and inboxBytesMax limit the requests that were passed to Raft and not yet answered. Both are well above what all other nodes may
// have in flight. Excess requests fail as busy instead of blocking, because the connection's reader also serves other shards.
const (
	inboxMax      = 512
	inboxBytesMax = 128 << 20
)

// frameLimit is the maximum size of an append's frame. Tests lower it.
const frameLimit = peer.BodyMax

// Transport implements hraft.Transport, hraft.WithPreVote and hraft.WithClose for one shard.
type Transport struct {
	o    Options
	log  hclog.Logger
	self peer.ID
	// ownHeader is the header of the requests that the transport sends by itself.
	ownHeader hraft.RPCHeader

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	wg     sync.WaitGroup

	consumer   chan hraft.RPC
	inboxBytes atomic.Int64
	beats      heartbeats
	prober     prober
	marks      *Watermark
	frameLimit int

	mu struct {
		sync.Mutex
		closed  bool
		term    uint64 // newest term known to this node
		over    uint64 // this node's leadership has ended for all terms up to this one
		tenures map[*tenure]struct{}
		answers map[*peer.Session]*responder
		install *install // the snapshot being received, nil if none
		// overtaken is set once a new snapshot has begun to arrive. Options.Compacted, the index of the previous snapshot, is then
		// outdated.
		overtaken bool
	}

	// faults are injected only by the negative controls in this package's tests.
	faults struct {
		openFollowerGate bool // answer appends before the disk has synced
		openLeaderGate   bool // deliver responses before the leader's disk has synced
		openInstallGate  bool // answer InstallSnapshot before the disk has synced
		skipClamp        bool // pass the leader's commit index to Raft unclamped
		skipOwnRow       bool // treat the leader's disk as fully synced in the table of durable indexes
	}
}

var (
	_ hraft.Transport   = (*Transport)(nil)
	_ hraft.WithPreVote = (*Transport)(nil)
	_ hraft.WithClose   = (*Transport)(nil)
	_ peer.Handler      = (*Transport)(nil)
)

// New makes the transport of a shard and binds it to the mesh. Requests that arrive before raft consumes them wait.
func New(o Options) *Transport {
	o.fill()
	t := &Transport{o: o, log: o.Logger.Named("transport"), self: o.Mesh.ID(), frameLimit: frameLimit}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.consumer = make(chan hraft.RPC, inboxMax)
	t.ownHeader = hraft.RPCHeader{ProtocolVersion: hraft.ProtocolVersionMax, Addr: encodeAddress(hraft.ServerID(t.self), o.Address)}
	t.mu.tenures = make(map[*tenure]struct{})
	t.mu.answers = make(map[*peer.Session]*responder)
	t.marks = newWatermark(hraft.ServerID(t.self), t.ownDurable, o.OnAdvance)
	o.Mesh.Bind(o.Shard, t)
	return t
}

// Close aborts all waiting calls and stops the transport's goroutines. The mesh stays open. It is idempotent, because Raft also calls
// it during shutdown.
func (t *Transport) Close() error {
	t.mu.Lock()
	t.mu.closed = true
	install := t.mu.install
	t.mu.Unlock()
	t.o.Mesh.Unbind(t.o.Shard)
	t.cancel()
	t.endTenures(^uint64(0), hraft.ErrTransportShutdown)
	if install != nil {
		install.fail(hraft.ErrTransportShutdown)
	}
	t.wg.Wait()
	return nil
}

// Watermark returns the table of each node's durable log index.
func (t *Transport) Watermark() *Watermark { return t.marks }

// LogDurable tells the transport that this node's durable index has advanced. It is meant as logstore.Options.OnDurable.
func (t *Transport) LogDurable() { t.marks.logDurable() }

func (t *Transport) ownDurable() uint64 {
	if t.faults.skipOwnRow {
		return ^uint64(0)
	}
	return t.o.Log.Durable()
}

// ObserveTerm tells the transport that this node has entered a term, which aborts the waiting appends of earlier terms. Responses to
// heartbeats state that term, so it must be called before Raft acts in it, as logstore.Options.OnTerm is.
func (t *Transport) ObserveTerm(term uint64) {
	t.mu.Lock()
	t.mu.term = max(t.mu.term, term)
	t.mu.Unlock()
	if term > 0 {
		t.endTenures(term-1, ErrTermPassed)
	}
}

// LeadershipLost tells the transport that this node stepped down or is stopping without seeing a new term. It aborts the waiting
// appends of the given term.
func (t *Transport) LeadershipLost(term uint64) { t.endTenures(term, ErrTermPassed) }

// SetConfiguration passes the latest configuration to the table of durable log indexes. It is meant as logstore.Options.OnConfiguration.
// The mesh's owner updates the peer table separately (see Peers).
func (t *Transport) SetConfiguration(_ uint64, c hraft.Configuration) {
	t.marks.SetConfiguration(c)
	t.prober.configure(hraft.ServerID(t.self), c)
}

// Peers converts a configuration to a peer table for peer.Mesh.SetPeers.
func Peers(c hraft.Configuration) map[peer.ID]string {
	peers := make(map[peer.ID]string, len(c.Servers))
	for _, server := range c.Servers {
		peers[peer.ID(server.ID)] = string(server.Address)
	}
	return peers
}

// tenure is the context of one outgoing request or pipeline. It is cancelled when the request's term ends.
type tenure struct {
	term   uint64
	began  time.Time
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// enter returns the context (tenure) for a request of that term, unless the term has passed or the transport is closed. The caller must
// call leave.
func (t *Transport) enter(term uint64) (*tenure, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.mu.closed:
		return nil, hraft.ErrTransportShutdown
	case term < t.mu.term || term <= t.mu.over:
		return nil, ErrTermPassed
	}
	t.mu.term = term
	ctx, cancel := context.WithCancelCause(t.ctx)
	n := &tenure{term, time.Now(), ctx, cancel}
	t.mu.tenures[n] = struct{}{}
	return n, nil
}

func (t *Transport) leave(n *tenure) {
	n.cancel(context.Canceled)
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.mu.tenures, n)
}

// endTenures cancels the outgoing requests and pipelines of all terms up to and including through.
func (t *Transport) endTenures(through uint64, cause error) {
	t.mu.Lock()
	t.mu.over = max(t.mu.over, through)
	var ended []*tenure
	for n := range t.mu.tenures {
		if n.term <= through {
			ended = append(ended, n)
			delete(t.mu.tenures, n)
		}
	}
	t.mu.Unlock()
	t.marks.passed(through)
	for _, n := range ended {
		n.cancel(cause)
	}
}

// stalled tells whether this node's disk has not synced for too long.
func (t *Transport) stalled() bool {
	_, oldest := t.o.WAL.Unsynced()
	return oldest > t.o.StallMax
}

// stallPoll is how often a stalled node checks whether its disk has recovered.
const stallPoll = 50 * time.Millisecond

// waitUnstalled waits until the disk syncs again.
func (t *Transport) waitUnstalled(ctx context.Context) error {
	if !t.stalled() {
		return nil
	}
	t.log.Warn("this node is stalled: appends and heartbeats are withheld")
	tick := time.NewTicker(stallPoll)
	defer tick.Stop()
	for t.stalled() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	t.log.Info("this node is no longer stalled")
	return nil
}

// Consumer implements hraft.Transport.
func (t *Transport) Consumer() <-chan hraft.RPC { return t.consumer }

// LocalAddr implements hraft.Transport: the advertised address, not the one the listener is bound to.
func (t *Transport) LocalAddr() hraft.ServerAddress { return t.o.Address }

// EncodePeer implements hraft.Transport. Raft remembers votes by these bytes, so they contain the identity.
func (t *Transport) EncodePeer(id hraft.ServerID, addr hraft.ServerAddress) []byte {
	return encodeAddress(id, addr)
}

// DecodePeer implements hraft.Transport.
func (t *Transport) DecodePeer(b []byte) hraft.ServerAddress { return decodeAddress(b) }

// call sends a small request on the control connection, and returns the response and the time at which the request was sent. The timeout is
// Options.CallTimeout, plus two stall limits for votes, which may take two fsyncs, and for pre-votes, which may queue behind a vote.
func (t *Transport) call(ctx context.Context, id hraft.ServerID, kind peer.Kind, body []byte) ([]byte, time.Time, error) {
	within := t.o.CallTimeout
	if kind == kindVote || kind == kindPreVote {
		within += 2 * t.o.StallMax
	}
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	link, err := t.o.Mesh.Link(peer.ID(id), peer.Control)
	if err != nil {
		return nil, time.Time{}, err
	}
	conn, err := link.Conn(ctx)
	if err != nil {
		return nil, time.Time{}, err
	}
	sent := time.Now()
	reply, err := conn.Call(ctx, kind, t.o.Shard, body)
	return reply, sent, err
}

// sendHeartbeat sends a heartbeat to a follower. The response says nothing about the log, so it does not wait for the disk. It confirms the
// leadership for reads.
func (t *Transport) sendHeartbeat(id hraft.ServerID, args *hraft.AppendEntriesRequest, resp *hraft.AppendEntriesResponse) error {
	n, err := t.enter(args.Term)
	if err != nil {
		return err
	}
	defer t.leave(n)
	if t.stalled() {
		return ErrStalled
	}
	t.marks.Lead(args.Term)
	reply, sent, err := t.call(n.ctx, id, kindHeartbeat, encodeHeartbeat(args))
	if err != nil {
		return err
	}
	r, err := decodeAppendResponse(peer.ID(id), reply)
	if err != nil {
		return err
	}
	if r.Term == args.Term {
		t.marks.exchanged(id, args.Term, sent, time.Now())
	}
	*resp = r
	return nil
}

// RequestVote implements hraft.Transport. A node whose disk is stalled does not campaign: it could not commit.
func (t *Transport) RequestVote(id hraft.ServerID, _ hraft.ServerAddress, args *hraft.RequestVoteRequest, resp *hraft.RequestVoteResponse) error {
	n, err := t.enter(args.Term)
	if err != nil {
		return err
	}
	defer t.leave(n)
	if t.stalled() {
		return ErrStalled
	}
	reply, _, err := t.call(n.ctx, id, kindVote, encodeVote(args))
	if err != nil {
		return err
	}
	term, granted, err := decodeVerdict(reply)
	if err != nil {
		return err
	}
	*resp = hraft.RequestVoteResponse{ID: []byte(id), Term: term, Granted: granted}
	return nil
}

// RequestPreVote implements hraft.WithPreVote.
func (t *Transport) RequestPreVote(id hraft.ServerID, _ hraft.ServerAddress, args *hraft.RequestPreVoteRequest, resp *hraft.RequestPreVoteResponse) error {
	if t.stalled() {
		return ErrStalled
	}
	reply, _, err := t.call(t.ctx, id, kindPreVote, encodePreVote(args))
	if err != nil {
		if strings.Contains(err.Error(), "unexpected command") {
			// Raft would take this error text to mean that the node does not support pre-votes, and would count the vote as granted. Every
			// release supports pre-votes, so replace the text.
			return fmt.Errorf("pre-vote: %s did not understand it", id)
		}
		return err
	}
	term, granted, err := decodeVerdict(reply)
	if err != nil {
		return err
	}
	*resp = hraft.RequestPreVoteResponse{ID: []byte(id), Term: term, Granted: granted}
	return nil
}

// TimeoutNow implements hraft.Transport. Raft cannot cancel it, so it has its own timeout.
func (t *Transport) TimeoutNow(id hraft.ServerID, _ hraft.ServerAddress, args *hraft.TimeoutNowRequest, resp *hraft.TimeoutNowResponse) error {
	_, _, err := t.call(t.ctx, id, kindTimeoutNow, encodeTimeoutNow(args))
	if err != nil {
		return err
	}
	*resp = hraft.TimeoutNowResponse{ID: []byte(id)}
	return nil
}
