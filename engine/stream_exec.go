package engine

import (
	"slices"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

// applyExec applies a transaction.
func applyExec(sh *shardState, in *reader, end uint32, res *Result) error {
	x := *in
	watches := x.execWatches()
	n := x.Count(2)
	items := make([]execItem, 0, n)
	for range n {
		items = append(items, x.execItem())
	}
	if x.Err() != nil {
		res.Code = errs.BadRequest
		return nil
	}
	for i := range items {
		upload, large, err := items[i].check()
		// An older release rejects the whole transaction if it has an unknown command, so do the
		// same.
		if err != nil || !items[i].read && Kind(items[i].bytes[0]).Level() > max(sh.level, 1) {
			res.Code = errs.BadRequest
			return nil
		}
		if large && sh.Uploads.uploads[upload] == nil {
			res.Code = errs.UploadNotFound // all or nothing
			return nil
		}
	}
	for _, w := range watches {
		if sh.Keyspace.version(w.Key, sh.stamp.Cluster) != w.Version {
			res.Code = errs.KeyChanged
			return nil
		}
	}
	if admit(sh.Keyspace) != nil {
		res.Code = errs.Overloaded
		return nil
	}
	sh.Keyspace.rowBytesExempt = sh.Keyspace.rows.EntryBytes() // so that other clients' commands cannot make it fail halfway
	out := &StreamResult{Exec: make([]ExecResult, len(items))}
	answers := sh.fx != nil && sh.fx.Answer
	recorded := sh.level >= feature.Level3 && !slices.ContainsFunc(items, execItem.readsTopics)
	// Writes and reads have separate reply budgets. The writes' budget affects replicated state,
	// while reads may run only on the node that replies.
	sh.giving = &answerRoom{left: execBytes, shared: true}
	defer func() { sh.giving, sh.Keyspace.rowBytesExempt = nil, 0 }()
	reads := answerRoom{left: answerBytes}
	last := len(items) - 1 // index of the last write
	for last >= 0 && items[last].read {
		last--
	}
	// Reads before the last write that must not be truncated (see readFits) share a budget that
	// every node computes identically. The other reads before it have a separate budget.
	others := answerRoom{left: answerBytes / 8}
	before := answerRoom{left: answerBytes - others.left, shared: true}
	changed, short := false, false
	for i := range items {
		it, r := &items[i], &out.Exec[i]
		*unrecorded(r) = it.read && !recorded
		room := &reads
		if it.read && i < last && !short && sh.level >= feature.Level2 {
			left := before.left
			whole, err := readFits(sh, it, &before)
			if before.left == left {
				room = &others
			}
			if err != nil {
				return err
			}
			if short = !whole; short && !changed {
				res.Code = errs.ReplyTooLarge
				return nil
			}
		}
		if short {
			r.Result.Code = errs.ReplyTooLarge
			continue
		}
		if it.read {
			if answers || recorded {
				if err := execRead(sh, it, r, room); err != nil {
					return err
				}
			}
			continue
		}
		changed = true
		if err := command(sh, it.bytes, end-uint32(it.at), &r.Result); err != nil {
			return err
		}
		if r.Result.Stream != nil && answers {
			// Load the entries now: a later command in this transaction may delete them.
			if err := sh.Topics.loadEntriesLocked(resultEntries(r.Result.Stream)); err != nil {
				return err
			}
		}
	}
	if answers {
		limitLargeEntries(out)
	}
	res.Stream = out
	return nil
}

// readsTopics reports whether the item is a read other than of the keyspace's rows. Its answer can depend on what this node has
// checkpointed, so it cannot be recorded for a repeat.
func (it execItem) readsTopics() bool {
	if !it.read {
		return false
	}
	kind := QueryKind(it.bytes[1])
	return kind != QueryCall && kind != QueryKeys && kind != QueryString
}

// formOverhead is the reply size of the field names added to a message published over HTTP.
const formOverhead = 16

// readFits reports whether a read's complete result fits in room. If not, the rest of the
// transaction must not run: a client that reads and then deletes would lose the entries it never
// saw.
func readFits(sh *shardState, it *execItem, room *answerRoom) (bool, error) {
	q, err := DecodeQuery(it.bytes)
	switch {
	case err != nil:
		return true, nil // execRead reports the error in the reply
	case q.Kind == QueryStreamRange, q.Kind == QueryString, q.Kind == QueryCall:
	case q.Kind == QueryStreamRead && q.Stream != nil && q.Stream.Size == 0:
	default:
		return true, nil
	}
	q.Now = sh.stamp.Cluster
	a, err := answerStream(sh, &q, room)
	if err != nil {
		if errs.CodeOf(err) == errs.Internal {
			return false, err
		}
		return errs.CodeOf(err) != errs.ReplyTooLarge, nil
	}
	for i := range a.Stream.Reads {
		read := &a.Stream.Reads[i]
		if room.left -= int64(len(read.Entries)) * formOverhead; read.Cut || room.left < 0 {
			return false, nil
		}
	}
	return len(a.Stream.Value) == 0 || room.take(uint64(len(a.Stream.Value)), !room.given), nil
}

// execRead answers a read inside a transaction, from the state at that point. Once one read exceeds
// room, all later ones fail without running, because a discarded result costs as much to compute.
func execRead(sh *shardState, it *execItem, r *ExecResult, room *answerRoom) error {
	q, err := DecodeQuery(it.bytes)
	settings := q.Kind == QueryTopic || q.Kind == QueryGroup && q.DrainRate == 0
	switch {
	case err != nil || q.Kind < queryStreamFirst && !settings:
		r.Result.Code = errs.BadRequest
		return nil
	case room.left <= 0:
		r.Result.Code = errs.ReplyTooLarge
		return nil
	}
	q.Now = sh.stamp.Cluster
	var a Answer
	if settings {
		a, _, err = queryLocked(sh, &q)
	} else if a, err = answerStream(sh, &q, &answerRoom{left: answerBytes}); err == nil {
		err = sh.Topics.loadEntriesLocked(answerEntries(a.Stream))
	}
	var refused *errs.Error
	if err != nil {
		refused = errs.From(err)
		if refused.Code == errs.Internal {
			return err
		}
		r.Result.Code = refused.Code
		return nil
	}
	if !room.take(uint64(len(AppendAnswer(nil, &a))), false) {
		room.left = 0
		r.Result.Code = errs.ReplyTooLarge
		return nil
	}
	r.Answer = &a
	if a.Stream != nil && sh.level >= feature.Level2 {
		room.left -= int64(*answerWork(a.Stream)) // keys examined count against the budget too
	}
	return nil
}

// hasUnrecordedReads reports whether a transaction's result has reads that were not recorded, and so cannot
// be returned to a retry.
func hasUnrecordedReads(s *StreamResult) bool {
	return s != nil && slices.ContainsFunc(s.Exec, func(x ExecResult) bool { return x.read })
}
