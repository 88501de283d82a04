package speculation

import (
	"cmp"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// A voter cannot refuse a committed entry, so the leader ends a transaction that it, or the voter with the least memory, could not hold.

// memoryCheck is a Transaction as the kv.Memory of its commands.
type memoryCheck Transaction

// Fit implements kv.Memory. An error ends the transaction, because the command may have run in part.
func (t *memoryCheck) Fit(n int) error {
	err := t.sh.Keyspace.Reserve(&t.grant, max(budget.Buffer(n), t.checkedCost))
	t.err = cmp.Or(t.err, err)
	return err
}

// measureSpare tells the removals of the next request how much memory they have.
func (t *Transaction) measureSpare() {
	v := t.sh.Store.Tightest()
	t.removal, t.budget.Removal = (kv.Removal{Spare: int(v.Room())}), nil
	if v.Limit != 0 {
		t.budget.Removal = &t.removal
	}
}

// runAlone runs a command that is a whole request. If it removes elements and runs out of memory, it runs again with less.
func (t *Transaction) runAlone(c proto.Command) (proto.Result, error) {
	for {
		r, err := t.runOp(proto.ExecOp{Command: c})
		if err == nil {
			err = t.checkResult(proto.ValueBytes(&r))
		}
		if !t.removal.Reducible || errs.CodeOf(err) != errs.MemoryLimit {
			return r.Result, err
		}
		t.Rollback()
		t.err = nil // a removal changes no stream, so the rollback is complete
		t.removal.Attempt, t.removal.Reducible = t.removal.Attempt+1, false
		t.Begin()
	}
}

// stagedRowOverhead is the memory of a changed row beside its bytes, in the delta or in a checkpoint's batch.
const stagedRowOverhead = 20

// checkMemory follows each command, outside the lock because it may wait.
func (t *Transaction) checkMemory() error {
	changes := budget.Changes{RowBytes: t.delta.EncodedBytes(stagedRowOverhead), StreamBytes: t.streamBytes, NewTopics: t.streamState.created}
	if t.holding || changes.OnLeader() < t.checkedCost+budget.Step {
		t.grant.Set(t.checkedCost)
		return nil
	}
	t.checkedCost = changes.OnLeader()
	if err := t.sh.Store.Tightest().Fit(changes.OnVoter()); err != nil {
		return err
	}
	return t.sh.Keyspace.Reserve(&t.grant, t.checkedCost)
}

// checkCreation ends the transaction if a stream command has created what a voter has no memory for. The caller holds the engine's lock.
func (t *Transaction) checkCreation(c proto.Command) {
	if v := t.sh.Store.Tightest(); t.err == nil && v.Low() && t.sh.CommandCreates(c) {
		t.err = v.Shortage()
	}
}

// checkResult checks that the result of a command or MULTI fits, wherever its client is.
func (t *Transaction) checkResult(bytes int) error {
	if bytes < budget.Step {
		return nil
	}
	if err := t.sh.Store.Tightest().Fit(budget.Reply(bytes)); err != nil {
		return err
	}
	return t.sh.Keyspace.Reserve(&t.grant, max(budget.Reply(bytes), t.checkedCost))
}

// ReplyRoom returns how many bytes the reply to the current request may have.
func (s *Speculation) ReplyRoom() int {
	return int(min(max(s.sh.Store.Tightest().ReplyBytesMax(), limits.EntryBytesMax), limits.TransactionBytesMax))
}
