package apply

import (
	"math"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// From feature level 4, the work of an entry's key commands is bounded. A command that would exceed the bound has no effect and halts
// its client session. The session's later commands then have no effect either, which keeps pipelines in order. The leader runs them in
// a Transaction and ends the halt with a Fence.
//
// COPY of a stream always counts as too large, so that the leader can refuse it if a payload is unavailable. Apply could only stop the node.

// stepReplyBytes limits the total reply size of the key commands in a MULTI/EXEC that Apply runs directly, under the engine's lock.
const stepReplyBytes = 1 << 20

// clientCommand applies one command of the log entry. It leaves the command unapplied if it, or an earlier one of its client session,
// exceeds the entry's work budget.
func clientCommand(sh *shard.Shard, cmd []byte, at uint32, res *proto.Result) error {
	if sh.Store.Level < feature.Level4 || sh.Store.Session == 0 || len(cmd) < 2 || proto.Kind(cmd[0]) == proto.CmdTransaction {
		return Command(sh, cmd, at, res)
	}
	kind, oversized := proto.Kind(cmd[0]), false
	if !sh.Keyspace.Halt.Covers(sh.Store.Term, sh.Store.Session) {
		if kind != proto.CmdUploaded && kind != proto.CmdExec && !proto.KeyCommand(kind) {
			return Command(sh, cmd, at, res)
		}
		if sh.Keyspace.Budget.Spent < limits.StepWorkMax {
			fits, err := meteredCommand(sh, cmd, at, res)
			if fits || err != nil {
				return err
			}
			oversized = true
		}
		sh.Keyspace.Halt.Add(sh.Store.Term, sh.Store.Index, sh.Store.Session)
	}
	*res = (proto.Result{Code: errs.Overloaded, Parked: true})
	if oversized {
		res.Count = 1
	}
	return nil
}

// meteredCommand applies a command if it fits the log entry's work budget. Otherwise it changes nothing.
func meteredCommand(sh *shard.Shard, cmd []byte, at uint32, res *proto.Result) (fits bool, err error) {
	meter := &sh.Keyspace.Budget
	switch kind := proto.Kind(cmd[0]); {
	case kind == proto.CmdUploaded || proto.ArgumentCount(cmd) > keys.StepArgumentsMax:
		return false, nil
	case kind == proto.CmdExec:
		if fits, err := execFits(sh.Keyspace, proto.NewReader(cmd[2:])); !fits || err != nil {
			return false, err
		}
		// The Exec passed a trial run, which every node does and which charged its cost to the log entry. Now run it without a work limit:
		// its reads may run on one node only, so their cost differs between nodes.
		meter = &kv.Budget{Command: math.MaxInt}
	}
	sh.Keyspace.Meter, sh.Keyspace.Budget.Exceeded = meter, false
	err = Command(sh, cmd, at, res)
	sh.Keyspace.Meter = nil
	return !sh.Keyspace.Budget.Exceeded, err
}

// execFits reports whether the key commands of a MULTI/EXEC fit the work budget. It does a trial run whose writes are discarded, because
// the real run cannot stop halfway.
func execFits(ks *keyspace.State, r proto.Reader) (bool, error) {
	r.ExecWatches()
	var k keys.Access
	var streams trialStreams
	items, replies := r, 0
	for range r.Count(2) {
		it := r.ExecItem()
		if len(it.Bytes) < 2 || it.Read && !proto.KeyQuery(proto.QueryKind(it.Bytes[1])) || !it.Read && !proto.KeyCommand(proto.Kind(it.Bytes[0])) {
			continue
		}
		op, err := it.Decode()
		if err != nil {
			return true, nil // a malformed Exec is rejected when it is applied
		}
		if !it.Read && proto.ArgumentCount(it.Bytes) > keys.StepArgumentsMax || it.Read && op.Query.Stream != nil && len(op.Query.Stream.Keys) > keys.StepArgumentsMax {
			return false, nil
		}
		if k.Keyspace == nil {
			k.Keyspace = ks.Writer()
			k.Rows, k.Streams, k.Sweeper, k.OnChange, k.Events = kv.NewOverlay(ks.Rows), &streams, nil, nil, 0
			k.Budget, k.Room = &kv.Budget{Command: limits.StepWorkMax}, stepReplyBytes
			defer func() { ks.Budget.Spent += max(2*k.Budget.Total-kv.SmallWork, 0) }()
		}
		result, err := k.RunOp(op)
		if err != nil {
			return false, err
		}
		replies += proto.ValueBytes(&result)
		if k.Budget.Exceeded || k.Budget.Total > limits.StepWorkMax || replies > stepReplyBytes {
			return false, nil
		}
	}
	return !streams.copied || needsApply(items), nil
}

// needsApply reports whether a MULTI/EXEC has a command that a Transaction cannot run.
func needsApply(items proto.Reader) bool {
	for range items.Count(2) {
		it := items.ExecItem()
		op, _ := it.Decode() // a malformed Exec is rejected either way
		switch c := op.Command.(type) {
		case *proto.Publish, *proto.Delayed:
			return true
		case *proto.StreamAdd:
			if c.Delay != 0 || len(c.More) > 0 {
				return true
			}
		}
	}
	return false
}

// trialStreams is the kv.Streams of a trial run. It only notes whether a stream was copied.
type trialStreams struct{ copied bool }

func (*trialStreams) DropStream(int, []byte)              {}
func (*trialStreams) ExpireStream(int, []byte, kv.Expiry) {}
func (*trialStreams) MoveStream(_, _ kv.Key) error        { return nil }
func (*trialStreams) FlushStreams(int)                    {}

func (*trialStreams) UsedAsStream(kv.Key) (bool, error)      { return true, nil }
func (*trialStreams) StreamBytes(kv.Key, int64) (int, error) { return 0, nil }

func (s *trialStreams) CopyStream(_, _ kv.Key) error {
	s.copied = true
	return nil
}
