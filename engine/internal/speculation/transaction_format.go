package speculation

import (
	"slices"
	"strings"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// This file implements commitFormat for a Transaction.

func (t *Transaction) start(s *Speculation, applied kv.RowReader) {
	t.Speculation = s
	t.delta, s.err = kv.NewTransaction(&cachedRows{applied, s}, s.scratch.arena)
	t.streamLog, t.results, s.overlay.Arena = s.scratch.changes, s.scratch.results, s.scratch.arena
	s.rows = t.delta.Overlay
	t.budget.Memory = (*memoryCheck)(t)
	k := &s.overlay
	k.Rows, k.Version, k.Budget, k.Sweeper, k.Room = t.delta, t.delta.Version, &t.budget, &t.sweeper, limits.TransactionBytesMax
	k.Events, k.EventSink = s.events, (*eventRecorder)(t)
}

func (t *Transaction) save() {
	t.saved, t.budget.Spent, t.budget.Unchecked = t.transactionPoint, 0, 0
	t.delta.Save()
}

func (t *Transaction) rollback() {
	t.transactionPoint = t.saved
	t.delta.Rollback()
}

func (t *Transaction) checkLimits() error {
	changed, level5 := t.rows.Bytes(), t.overlay.Level >= feature.Level5
	if level5 {
		changed += t.streamBytes
	}
	switch {
	case changed > limits.TransactionRowBytesMax:
		return errs.New(errs.MessageTooLarge, "the script or transaction exceeded its limit of %d MiB of changed data", limits.TransactionRowBytesMax>>20)
	case t.budget.Spent > limits.TransactionWorkMax:
		return errs.New(errs.MessageTooLarge, "the script or transaction exceeded its limit of %d GiB of work", limits.TransactionWorkMax>>30)
	case t.guardBytes() > limits.TransactionStreamBytesMax:
		return errs.New(errs.MessageTooLarge, "the script or transaction exceeded its limit of %d MiB of names of existing streams",
			limits.TransactionStreamBytesMax>>20)
	case !level5 && (len(t.streamLog) > limits.TransactionStreamBytesMax || len(t.large) > limits.TransactionLargeEntriesMax):
		return errs.New(errs.MessageTooLarge, "the script or transaction exceeded its limit of %d MiB of stream commands and %d larger entries",
			limits.TransactionStreamBytesMax>>20, limits.TransactionLargeEntriesMax)
	}
	return t.checkMemory()
}

// changeOverhead is what a stream change counts beside its bytes. It bounds their number.
const changeOverhead = 100

func (t *Transaction) recordStreamChange(encoded []byte) {
	t.streamBytes += len(encoded) + changeOverhead
	t.wrote, t.streamLog = true, codec.AppendBytes(t.streamLog, encoded)
}

func (t *Transaction) recordCommand(c proto.Command) {
	t.checkCreation(c)
	p := &t.transactionPoint
	p.wrote = true
	if add, ok := c.(*proto.StreamAdd); ok && t.needsUpload(add) {
		kept := *add
		kept.Key, kept.Fields = strings.Clone(add.Key), proto.CloneFields(slices.Clone(add.Fields))
		t.workload.Push()
		p.streamBytes += len(add.Key) + proto.FieldsLen(add.Fields) + changeOverhead
		p.large = append(p.large, largeEntry{len(p.streamLog), kept})
		return
	}
	t.encoded = c.AppendTo(t.encoded[:0])
	p.streamLog = appendCommandChange(p.streamLog, t.encoded)
	p.streamBytes += len(t.encoded) + changeOverhead
	proto.Classify(&t.workload, t.encoded)
}

// needsUpload reports whether an XADD is sent as an upload instead of in the commit's log entry.
// Uploading a large one leaves room for the small commands behind it.
func (t *Transaction) needsUpload(add *proto.StreamAdd) bool {
	size := proto.FieldsLen(add.Fields)
	if t.overlay.Level >= feature.Level5 {
		return size > limits.TransactionStreamBytesMax/2
	}
	return size > limits.PartBytes && len(t.streamLog)+size > limits.TransactionStreamBytesMax/2
}

// recordRead has nothing to record: the commit is guarded by the hash of all rows.
func (*Transaction) recordRead(string, kv.Key) {}

func (t *Transaction) recordCall(_ int, args [][]byte, _ kv.Value) { t.workload.Call(args) }

func (t *Transaction) recordKeyChange()       { t.wrote = true }
func (t *Transaction) hasWrites() bool        { return t.wrote }
func (*Transaction) checkUse(trait.Use) error { return nil }
func (t *Transaction) spend(work int)         { t.budget.Spent += work }
func (t *Transaction) work() int              { return t.budget.Spent }
func (*Transaction) backdated() bool          { return true }
