package proposal

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// Frame kinds on forward connections. Each command is its own request; the connection batches them, because it writes its whole queue
// at once.
const (
	// KindCommand carries a command to the leader, and its outcome back.
	KindCommand = peer.KindUser + 32
	// KindWithdraw tells the leader to end a forwarded command's wait.
	KindWithdraw = peer.KindUser + 33
)

// The body of KindCommand:
//
//	version u8 | flags u8 | session u64 | number, lowest uvarint | waited, wait ms uvarint | if ordered: after, floor uvarint | if tagged: tag | command
//
// and of its answer:
//
//	version u8 | outcome u8 | by outcome: replied  index, term, zones uvarint | result (length-prefixed)
//	                                      refused  code uvarint | message | retry after ms uvarint
//	                                      again    flags u8
//	                                      stillWaiting  code uvarint
//	                                      deferred
const (
	forwardVersion = 1

	commandRequireMask = 3
	commandRepeat      = 4
	commandParks       = 8
	commandOrdered     = 16
	// commandInSync is a flag of a forwarded command. It says that the durability Default stands for InSyncZones. A leader of an older
	// release ignores the flag and uses its own default durability.
	commandInSync = 32
	commandTagged = 64

	againProposed = 1
)

func appendCommand(b []byte, o *command.Op, now time.Time) []byte {
	flags := byte(o.Require)
	if o.Require == InSyncZones {
		flags = byte(Default) | commandInSync
	}
	if o.Repeat {
		flags |= commandRepeat
	}
	var waited, wait int64
	if !o.WaitUntil.IsZero() {
		flags |= commandParks
		waited = max(now.Sub(o.Since).Milliseconds(), 0)
		wait = max(o.WaitUntil.Sub(now).Milliseconds(), 0)
	}
	if o.Ordered {
		flags |= commandOrdered
	}
	if o.Tag != nil {
		flags |= commandTagged
	}
	b = append(b, forwardVersion, flags)
	b = binary.LittleEndian.AppendUint64(b, uint64(o.Session))
	b = binary.AppendUvarint(b, o.Number)
	b = binary.AppendUvarint(b, o.Lowest)
	b = binary.AppendUvarint(b, uint64(waited))
	b = binary.AppendUvarint(b, uint64(wait))
	if o.Ordered {
		b = binary.AppendUvarint(b, o.After)
		b = binary.AppendUvarint(b, o.Floor)
	}
	if o.Tag != nil {
		b = o.Tag.AppendTo(b)
	}
	return b // the caller sends the command as a separate buffer, to avoid a copy
}

// waitMaxMs bounds how long a forwarded long poll or blocking pop may ask to wait, in milliseconds.
const waitMaxMs = uint64(time.Hour / time.Millisecond)

// waitedMaxMs bounds how long, in milliseconds, a forwarded command may claim to have waited already. It is huge, because a blocking pop
// can wait indefinitely, and that time sets its place in the wait queue.
const waitedMaxMs = 1 << 42

func decodeForwarded(b []byte, now time.Time) (*command.Op, error) {
	r := proto.NewReader(b)
	if r.Byte() != forwardVersion {
		return nil, codec.ErrMalformed
	}
	flags := r.Byte()
	if len(r.Rest) < 8 {
		return nil, codec.ErrMalformed
	}
	o := &command.Op{Session: proto.SessionID(binary.LittleEndian.Uint64(r.Rest))}
	r.Rest = r.Rest[8:]
	o.Number, o.Lowest = r.Uvarint(), r.Uvarint()
	waited, wait := r.Uvarint(), r.Uvarint()
	o.Ordered = flags&commandOrdered != 0
	if o.Ordered {
		o.After, o.Floor = r.Uvarint(), r.Uvarint()
	}
	if flags&commandTagged != 0 {
		o.Tag = new(r.Tag())
	}
	if r.Failed || o.Ordered && (o.After >= o.Number || o.Floor > o.Number) || waited > waitedMaxMs || wait > waitMaxMs || flags&commandRequireMask > byte(AllZones) {
		return nil, codec.ErrMalformed
	}
	o.Require = Require(flags & commandRequireMask)
	if o.Require == Default && flags&commandInSync != 0 {
		o.Require = InSyncZones
	}
	o.Repeat = flags&commandRepeat != 0
	o.Bytes = r.Rest
	if err := o.Inspect(); err != nil {
		return nil, err
	}
	if flags&commandParks != 0 {
		o.Since = now.Add(-time.Duration(waited) * time.Millisecond)
		o.WaitUntil = now.Add(time.Duration(wait) * time.Millisecond)
	}
	return o, nil
}

func appendOutcome(b []byte, o *command.Op, out command.Outcome) []byte {
	b = append(b, forwardVersion, byte(out.Kind))
	switch out.Kind {
	case command.Replied:
		b = binary.AppendUvarint(b, o.Reply.Index)
		b = binary.AppendUvarint(b, o.Reply.Term)
		b = binary.AppendUvarint(b, uint64(out.Zones))
		b = proto.AppendResult(b, &o.Reply.Result)
	case command.Refused:
		b = binary.AppendUvarint(b, uint64(out.Err.Code))
		b = codec.AppendBytes(b, out.Err.Message)
		b = binary.AppendUvarint(b, uint64(max(out.Err.RetryAfter.Milliseconds(), 0)))
	case command.Again:
		var flags byte
		if out.Proposed {
			flags = againProposed
		}
		b = append(b, flags)
	case command.StillWaiting:
		b = binary.AppendUvarint(b, uint64(o.Reply.Result.Code))
	case command.Deferred:
	}
	return b
}

// outcomeFrame encodes an outcome for the forwarding node. A result too large for a frame is reported as an unknown outcome: the
// command was applied, and a retry would return the same result.
func outcomeFrame(o *command.Op, out command.Outcome) []byte {
	b := appendOutcome(make([]byte, 0, 64), o, out)
	if len(b) <= peer.BodyMax {
		return b
	}
	err := errs.New(errs.OutcomeUnknown, "committed, but the result is too large to forward")
	return appendOutcome(b[:0], o, command.Outcome{Kind: command.Refused, Err: err})
}

// decodeOutcome decodes the leader's response to a forwarded command into o.
func decodeOutcome(b []byte, o *command.Op) (command.Outcome, error) {
	r := codec.Reader{Rest: b}
	if r.Byte() != forwardVersion {
		return command.Outcome{}, codec.ErrMalformed
	}
	out := command.Outcome{Kind: command.OutcomeKind(r.Byte())}
	switch out.Kind {
	case command.Replied:
		o.Reply.Index, o.Reply.Term = r.Uvarint(), r.Uvarint()
		out.Zones = int(r.Uvarint())
		if r.Failed {
			return command.Outcome{}, codec.ErrMalformed
		}
		var err error
		if o.Reply.Result, err = proto.DecodeResult(r.Rest); err != nil {
			return command.Outcome{}, err
		}
		MarkLoaded(&o.Reply.Result)
		r.Rest = nil
	case command.Refused:
		code := r.Uvarint()
		message := string(r.Bytes())
		retry := r.Uvarint()
		if code > 1<<16-1 || retry > waitMaxMs {
			return command.Outcome{}, codec.ErrMalformed
		}
		out.Err = &errs.Error{Code: errs.Code(code), Message: message, RetryAfter: time.Duration(retry) * time.Millisecond}
	case command.Again:
		out.Proposed = r.Byte()&againProposed != 0
	case command.StillWaiting:
		code := r.Uvarint()
		if code > 1<<16-1 {
			return command.Outcome{}, codec.ErrMalformed
		}
		o.Reply.Result = proto.Result{Code: errs.Code(code)}
	case command.Deferred:
	default:
		return command.Outcome{}, codec.ErrMalformed
	}
	if r.Failed || len(r.Rest) > 0 {
		return command.Outcome{}, codec.ErrMalformed
	}
	return out, nil
}

// outbox implements the interface sender: it delivers this process's commands to the leader, locally or over a forward connection.
type outbox struct {
	self proto.NodeID
	mesh *peer.Mesh
	now  func() time.Time
	// local accepts a command when this node is the leader, and dropLocal withdraws one.
	local, dropLocal func(o *command.Op)
}

func (b *outbox) send(to proto.NodeID, ops []*command.Op) bool {
	if to == b.self {
		for _, o := range ops {
			b.local(o)
		}
		return true
	}
	link, err := b.mesh.Link(peer.ID(to), peer.Forward)
	if err != nil {
		return false
	}
	conn := link.Current()
	if conn == nil {
		return false
	}
	now := b.now()
	for _, o := range ops {
		head := appendCommand(make([]byte, 0, 64), o, now)
		conn.Go(KindCommand, 0, [][]byte{head, o.Bytes}, func(reply []byte, err error) {
			out := command.Outcome{Kind: command.Again, Proposed: o.Repeat}
			if err == nil {
				if out, err = decodeOutcome(reply, o); err != nil {
					out = command.Outcome{Kind: command.Again, Proposed: true}
				}
			} else {
				out.Proposed = out.Proposed || ReachedPeer(err)
			}
			o.End(out)
		})
		if o.Dropped.Load() {
			b.withdraw(to, o) // cancel the command again, because the first cancellation may have reached the leader before the command
		}
	}
	return true
}

// ReachedPeer reports whether a failed request may have been executed by the other node.
func ReachedPeer(err error) bool {
	if remote, ok := errors.AsType[*peer.RemoteError](err); ok {
		return remote.Code == peer.CodeFailed
	}
	if conn, ok := errors.AsType[*peer.ConnError](err); ok {
		return conn.Sent
	}
	return false
}

func (b *outbox) withdraw(to proto.NodeID, o *command.Op) {
	pause.Point("forward: withdraw")
	if to == b.self {
		b.dropLocal(o)
		return
	}
	if o.WaitUntil.IsZero() {
		return // the command is not a long poll or blocking pop, so it needs no cancellation: it ends soon, and its response is ignored
	}
	o.Dropped.Store(true)
	link, err := b.mesh.Link(peer.ID(to), peer.Forward)
	if err != nil {
		return
	}
	if conn := link.Current(); conn != nil {
		conn.Go(KindWithdraw, 0, [][]byte{withdrawBody(o.Session, o.Number)}, func([]byte, error) {})
	}
}

// inbox holds the forwarded receives and blocking pops that are in progress on the leader, so that their senders can cancel them.
type inbox struct {
	mu  sync.Mutex
	ops map[forwardKey]*command.Op
}

type forwardKey struct {
	session proto.SessionID
	number  uint64
}

// forwarded sends the outcome of a forwarded command back to the node that forwarded it.
type forwarded struct {
	l *Leader
	r *peer.Request
	// left unregisters the callback that cancels the forwarded command when its connection ends. It is nil if there is no such callback.
	left func() bool
}

func (f *forwarded) Finish(o *command.Op, out command.Outcome) {
	pause.Point("forward: reply")
	if f.left != nil {
		f.left()
		key := forwardKey{o.Session, o.Number}
		f.l.inbox.mu.Lock()
		if f.l.inbox.ops[key] == o {
			delete(f.l.inbox.ops, key)
		}
		f.l.inbox.mu.Unlock()
	}
	if out.Kind != command.Replied || !o.Reply.Result.HasContents() {
		f.r.Reply(outcomeFrame(o, out))
		return
	}
	f.l.env.Spawn(func() { // if the node is stopping, this does not run, and the sender sees the connection close
		err := f.l.load(&o.Request, &o.Reply.Result)
		if err == nil {
			err = f.l.CheckLoaded(&o.Reply.Result)
		}
		switch {
		case err == nil:
			f.r.Reply(outcomeFrame(o, out))
		case errors.Is(err, integrity.ErrUnavailable), errs.CodeOf(err) == errs.Unreadable: // the sender would retry a failed call until its deadline
			f.r.Reply(appendOutcome(nil, nil, command.Outcome{Kind: command.Refused, Err: errs.From(err)}))
		default:
			f.r.Fail(peer.CodeFailed, err.Error())
		}
	})
}

// Take accepts the commands that other nodes forward, in arrival order. A receive that is not pipelined is accepted on another goroutine,
// because it queries the engine, which can block behind an apply.
func (l *Leader) Take(r *peer.Request) bool {
	o, err := decodeForwarded(r.Body, time.Now())
	if err != nil {
		// The sender could parse the command and this leader cannot, so the sender runs a newer release. Rejecting even a retry is safe: no
		// leader proposes a command that a member does not support.
		r.Reply(appendOutcome(nil, nil, command.Outcome{Kind: command.Refused, Err: errs.New(errs.Unsupported, "the leader does not support this command: upgrade all nodes, then tercet cluster finalize")}))
		return true
	}
	pause.Point("forward: take")
	f := &forwarded{l: l, r: r}
	o.From = f
	if o.Receive == nil && o.PopKeys == nil || o.Ordered {
		// The command is not cancelled if its connection closes. The sender resends unanswered commands, and an accepted one keeps its
		// place in its session's order.
		l.accept(o)
		return true
	}
	node := proto.NodeID(r.Session.Remote().ID)
	if !o.WaitUntil.IsZero() {
		l.liveness.Heard(node)
		r.Rest() // long polls must not use up the forwarding limit and crowd out publishes
	}
	l.inbox.mu.Lock()
	earlier := l.inbox.ops[forwardKey{o.Session, o.Number}]
	l.inbox.ops[forwardKey{o.Session, o.Number}] = o
	l.inbox.mu.Unlock()
	f.left = context.AfterFunc(r.Session.Context(), func() { l.dropOp(o) }) // cancel the command when its connection ends, since the sender can no longer get a response
	if earlier != nil && (o.PopKeys != nil || !o.WaitUntil.IsZero()) {
		// The earlier attempt would keep a place in the wait queue. If its connection is broken, what it took would be lost.
		l.dropOp(earlier)
	}
	if o.PopKeys != nil {
		o.Node = node
		l.accept(o)
		return true
	}
	return l.env.Spawn(func() {
		if !o.WaitUntil.IsZero() {
			if limit := l.env.Engine.DeliveryLimit(o.Bytes, o.Groups); limit > 0 {
				o.Node, o.LastOnly = node, limit > 1
			}
		}
		l.accept(o)
	})
}

// pinger implements longpoll.Liveness.Ping. It withdraws a command that does not exist, which every release answers.
func pinger(mesh *peer.Mesh) func(context.Context, proto.NodeID) error {
	return func(ctx context.Context, node proto.NodeID) error {
		_, err := mesh.Call(ctx, peer.ID(node), KindWithdraw, withdrawBody(0, 0))
		return err
	}
}

func withdrawBody(session proto.SessionID, number uint64) []byte {
	return binary.AppendUvarint(binary.LittleEndian.AppendUint64(nil, uint64(session)), number)
}

// dropOp cancels a command whose caller no longer waits for it.
func (l *Leader) dropOp(o *command.Op) {
	o.Withdraw()
	if !o.WaitUntil.IsZero() {
		l.endWait(o)
	}
}

// endWait ends the wait of a receive or a blocking pop.
func (l *Leader) endWait(o *command.Op) {
	if o.PopKeys != nil {
		l.batcher.pops.Cancel(o)
	} else {
		l.batcher.polls.Expire(o)
	}
}

// ServeWithdraw handles another node's request to end a forwarded long poll or blocking pop.
func (l *Leader) ServeWithdraw(body []byte) ([]byte, error) {
	r := codec.Reader{Rest: body}
	if len(r.Rest) < 8 {
		return nil, codec.ErrMalformed
	}
	key := forwardKey{session: proto.SessionID(binary.LittleEndian.Uint64(r.Rest))}
	r.Rest = r.Rest[8:]
	key.number = r.Uvarint()
	if r.Failed {
		return nil, codec.ErrMalformed
	}
	l.inbox.mu.Lock()
	o := l.inbox.ops[key]
	l.inbox.mu.Unlock()
	if o != nil {
		l.endWait(o)
	}
	return nil, nil
}

// NotServing is the response to a forwarded command from a node that is starting or stopping: try the next leader. An
// error would leave open whether the command was proposed.
func NotServing() []byte { return appendOutcome(nil, nil, command.Outcome{Kind: command.Again}) }
