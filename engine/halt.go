package engine

import (
	"encoding/binary"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// From feature level 4, the work of an entry's key commands is bounded. A command that would exceed the bound has no effect and halts
// its client session. The session's later commands then have no effect either, which keeps pipelines in order. The leader runs them in
// a Transaction and ends the halt with a Fence.

// stepArgumentsMax is the maximum number of arguments of a command that runs under the engine's lock. It is needed because the work
// budget is not checked after a command's first write.
const stepArgumentsMax = 4096

// stepReplyBytes bounds the replies to the key commands of an Exec that runs under the engine's lock.
const stepReplyBytes = 1 << 20

// halt lists the client sessions whose commands are returned to the leader unapplied. It ends with the Raft term, because sessions
// resend all their outstanding commands to a new leader in order.
type halt struct {
	// term and index identify the last entry that halted a session.
	term, index uint64
	intakes     []proto.IntakeID
}

func (h *halt) covers(term uint64, id proto.IntakeID) bool {
	return h.term == term && slices.Contains(h.intakes, id)
}

func (h *halt) add(term, index uint64, id proto.IntakeID) {
	if h.term != term {
		*h = halt{term: term}
	}
	h.index, h.intakes = index, append(h.intakes, id)
}

func (h *halt) append(b []byte) []byte {
	for _, n := range [...]uint64{h.term, h.index, uint64(len(h.intakes))} {
		b = binary.AppendUvarint(b, n)
	}
	for _, id := range h.intakes {
		b = binary.AppendUvarint(b, uint64(id))
	}
	return b
}

func parseHalt(r *proto.Reader) halt {
	h := halt{term: r.Uvarint(), index: r.Uvarint()}
	for range r.Count(1) {
		h.intakes = append(h.intakes, proto.IntakeID(r.Uvarint()))
	}
	return h
}

// clientCommand applies a command of the entry, unless its client session is halted or the command halts it.
func clientCommand(sh *shardState, cmd []byte, at uint32, res *proto.Result) error {
	if sh.Level < feature.Level4 || sh.Session == 0 || len(cmd) < 2 || proto.Kind(cmd[0]) == proto.CmdTransaction {
		return command(sh, cmd, at, res)
	}
	kind, oversized := proto.Kind(cmd[0]), false
	if !sh.Keyspace.halt.covers(sh.Term, sh.Session) {
		if kind != proto.CmdUploaded && kind != proto.CmdExec && !proto.KeyCommand(kind) {
			return command(sh, cmd, at, res)
		}
		if sh.Keyspace.budget.Spent < limits.StepWorkMax {
			fits, err := meteredCommand(sh, cmd, at, res)
			if fits || err != nil {
				return err
			}
			oversized = true
		}
		sh.Keyspace.halt.add(sh.Term, sh.Index, sh.Session)
	}
	if *res = (proto.Result{Code: errs.Overloaded, Parked: true}); oversized {
		res.Count = 1
	}
	return nil
}

// meteredCommand applies a command if it is small enough. Otherwise it changes nothing.
func meteredCommand(sh *shardState, cmd []byte, at uint32, res *proto.Result) (fits bool, err error) {
	meter := &sh.Keyspace.budget
	switch kind := proto.Kind(cmd[0]); {
	case kind == proto.CmdUploaded || proto.ArgumentCount(cmd) > stepArgumentsMax:
		return false, nil
	case kind == proto.CmdExec:
		if fits, err := execFits(sh.Keyspace, proto.NewReader(cmd[2:])); !fits || err != nil {
			return false, err
		}
		meter = &kv.Budget{Command: math.MaxInt} // unlimited: its reads run on one node only, so only the trial run is charged
	}
	sh.Keyspace.meter, sh.Keyspace.budget.Exceeded = meter, false
	err = command(sh, cmd, at, res)
	sh.Keyspace.meter = nil
	return !sh.Keyspace.budget.Exceeded, err
}

// execFits reports whether an Exec's key commands fit the budget. It does a trial run on an overlay, because an Exec cannot stop
// halfway.
func execFits(ks *keyspaceState, r proto.Reader) (bool, error) {
	r.ExecWatches()
	var k keyAccess
	replies := 0
	for range r.Count(2) {
		it := r.ExecItem()
		if len(it.Bytes) < 2 || it.Read && !proto.KeyQuery(proto.QueryKind(it.Bytes[1])) || !it.Read && !proto.KeyCommand(proto.Kind(it.Bytes[0])) {
			continue
		}
		op, err := it.Decode()
		if err != nil {
			return true, nil // applyExec refuses it
		}
		if !it.Read && proto.ArgumentCount(it.Bytes) > stepArgumentsMax || it.Read && op.Query.Stream != nil && len(op.Query.Stream.Keys) > stepArgumentsMax {
			return false, nil
		}
		if k.Keyspace == nil {
			k.Keyspace = ks.writer()
			k.Rows, k.Streams, k.Sweeper, k.OnChange = kv.NewOverlay(ks.rows), noStreams{}, nil, nil
			k.Budget, k.Room = &kv.Budget{Command: limits.StepWorkMax}, stepReplyBytes
			defer func() { ks.budget.Spent += max(2*k.Budget.Total-kv.SmallWork, 0) }()
		}
		result, err := k.run(op)
		if err != nil {
			return false, err
		}
		if replies += proto.ValueBytes(&result); k.Budget.Exceeded || k.Budget.Total > limits.StepWorkMax || replies > stepReplyBytes {
			return false, nil
		}
	}
	return true, nil
}

// run applies a key command or answers a key query of an Exec. An error is fatal.
func (k keyAccess) run(op proto.ExecOp) (r proto.ExecResult, err error) {
	if op.Query == nil {
		err = k.apply(op.Command, &r.Result)
	} else {
		out := &proto.StreamAnswer{}
		if err = k.answer(op.Query, out); err == nil {
			r.Answer = &proto.Answer{Stream: out}
		}
	}
	return r, proto.RefuseWith(&r.Result, err)
}

// noStreams is a no-op kv.Streams for trial runs.
type noStreams struct{}

func (noStreams) DropStream(int, []byte)              {}
func (noStreams) ExpireStream(int, []byte, kv.Expiry) {}
func (noStreams) MoveStream(_, _ kv.Key) error        { return nil }
func (noStreams) CopyStream(_, _ kv.Key) error        { return nil }
func (noStreams) FlushStreams(int)                    {}
