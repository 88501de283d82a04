package proto

import (
	"slices"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// ReplyBudget is the number of bytes of entries that one command, or a whole transaction, may still return.
type ReplyBudget struct {
	Left     int64
	NonEmpty bool // the reply is not empty
	// Shared is set if the budget covers a whole transaction. A large stream entry, which is stored in parts, then fits only as the first
	// entry of the reply, and the size of its parts is not charged.
	Shared bool

	pages pagination
}

// ExecReplyBytes is the reply budget of a transaction's writes. Together with 4 MiB for its reads, it fits in one frame.
const ExecReplyBytes = limits.FieldsBytesMax

// entryOverhead is the reply size of an entry in addition to its record.
const entryOverhead = 16

// AnswerEntriesMax bounds the entries that fit in AnswerBytes.
const AnswerEntriesMax = AnswerBytes / entryOverhead

// Charge charges size bytes to the budget and reports whether they fit. With first they always fit.
func (a *ReplyBudget) Charge(size uint64, first bool) bool {
	if !first && a.Left < int64(size) {
		return false
	}
	if a.Shared {
		size = RecordSize(size)
	}
	a.Left -= int64(size)
	a.NonEmpty = true
	return true
}

// ChargeEntry charges a stream entry with a record of that size to the reply budget, and reports whether it fits.
func (a *ReplyBudget) ChargeEntry(size uint64, first bool) bool {
	size += entryOverhead
	if a.pages.full() || !a.Charge(size, first) {
		return false
	}
	a.Left -= a.pages.add(int64(size))
	return true
}

// CanClaim reports whether the reply budget lets another pending entry be claimed. A standalone command continues until the budget is used
// up. In a transaction, each entry after the first must fit entirely.
func (a *ReplyBudget) CanClaim(size uint64) bool {
	if a.Shared {
		return !a.NonEmpty || a.Left >= int64(size+entryOverhead)
	}
	return a.Left > 0 && !a.pages.full()
}

// LimitLargeEntries limits the total size of the multi-part stream entries in a transaction's reply, because the replying node holds them
// all in memory. A read fails if it would take the total, including entries that writes returned, beyond StreamEntryBytesMax.
func LimitLargeEntries(s *StreamResult) {
	sum := func(list []*StreamEntry) (n int64) {
		for _, entry := range list {
			// An HTTP message larger than StreamEntryBytesMax does not count, because the reply has only its size.
			if l := entry.location.Large; l.Fields || l.Bytes <= limits.StreamEntryBytesMax {
				n += l.Bytes
			}
		}
		return n
	}
	given := int64(0)
	for i := range s.Exec {
		if r := s.Exec[i].Result.Stream; r != nil {
			given += sum(r.InParts())
		}
	}
	for i := range s.Exec {
		x := &s.Exec[i]
		if x.Answer == nil {
			continue
		}
		n := sum(x.Answer.InParts())
		if n > 0 && given > 0 && given+n > limits.StreamEntryBytesMax {
			x.Answer, x.Result.Code = nil, errs.ReplyTooLarge
			continue
		}
		given += n
	}
}

// DropGone leaves out entries that are Deleted: a checkpoint removed them before they could be loaded.
func (a *StreamAnswer) DropGone() {
	if len(a.Parked) > 0 { // do not write to an empty answer: a client session's recorded result may share it
		a.Parked = slices.DeleteFunc(a.Parked, func(p ParkedEntry) bool { return p.Entry.Deleted })
	}
	for i := range a.Reads {
		a.Reads[i].Entries = slices.DeleteFunc(a.Reads[i].Entries, StreamEntry.gone)
	}
	if a.Info != nil {
		a.Info.Entries = slices.DeleteFunc(a.Info.Entries, StreamEntry.gone)
	}
}

// AnswerEntries lists the stream entries in an answer whose fields must be read from storage.
func AnswerEntries(a *StreamAnswer) []*StreamEntry {
	var out []*StreamEntry
	for i := range a.Reads {
		for k := range a.Reads[i].Entries {
			out = append(out, &a.Reads[i].Entries[k])
		}
	}
	for i := range a.Parked {
		out = append(out, &a.Parked[i].Entry)
	}
	if a.Info != nil {
		for i := range a.Info.Entries {
			out = append(out, &a.Info.Entries[i])
		}
		if a.Info.First != nil {
			out = append(out, a.Info.First, a.Info.Final)
		}
	}
	return out
}

// AnswerBytes is the size at which a list of messages is truncated, so that an Answer fits in one frame.
const AnswerBytes = 4 << 20

// SmallBatchBytesMax is the byte limit of a receive with a small batch size. Its messages may be large, so it may fill a frame.
const SmallBatchBytesMax = 7 << 20

// recordBytesMax exceeds the size of any single record, so a larger message must be stored in parts.
const recordBytesMax = limits.FieldsBytesMax + limits.HeaderBytesMax + 64<<10

// RecordSize estimates the space that a message of this size takes in an answer. Answers omit the parts of large messages.
func RecordSize(size uint64) uint64 {
	if size > recordBytesMax {
		return 1 << 10
	}
	return size
}

// ReadsTopics reports whether a transaction's operation reads something other than the keyspace's rows, such as a stream. The answer to
// such a read can depend on what this node has checkpointed, so the client session cannot record it for a retry.
func (it ExecItem) ReadsTopics() bool {
	return it.Read && !QueryKind(it.Bytes[1]).Recorded()
}

// Recorded reports whether the answer to such a read in the log is kept for a retry.
func (k QueryKind) Recorded() bool { return k == QueryCall || k == QueryKeys || k == QueryString }

// HasUnrecordedReads reports whether a transaction's result includes reads that the client session does not record, so that a retry cannot
// get the same result.
func HasUnrecordedReads(s *StreamResult) bool {
	return s != nil && slices.ContainsFunc(s.Exec, func(x ExecResult) bool { return x.unrecorded })
}

// ValueBytes returns the approximate size of the values and key names in a result.
func ValueBytes(r *ExecResult) (n int) {
	if r.Result.Stream != nil {
		n += len(r.Result.Stream.Value)
	}
	if r.Answer != nil && r.Answer.Stream != nil {
		n += len(r.Answer.Stream.Value)
		for i := range r.Answer.Stream.Keys {
			n += len(r.Answer.Stream.Keys[i].Name) + 32
		}
	}
	return n
}

// RefuseWith stores a key command's error in res as its code. It returns the error instead if it is fatal.
func RefuseWith(res *Result, err error) error {
	if code := errs.CodeOf(err); code == errs.Internal {
		return err
	} else if err != nil {
		*res = Result{Code: code}
	}
	return nil
}

// BrowseScanMax limits how many messages one filtered browse examines. The caller continues at the next page, even if none matched.
const BrowseScanMax = 10_000

// ErrorOf returns the error for a result's code, or nil for errs.OK.
func ErrorOf(code errs.Code) error {
	if code == errs.OK {
		return nil
	}
	return errs.Of(code)
}
