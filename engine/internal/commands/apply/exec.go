package apply

import (
	"errors"
	"fmt"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/commands/queue"
	"tercet.dev/tercet/engine/internal/commands/stream"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// applyExec applies an Exec command: the operations of a Valkey MULTI/EXEC transaction.
func applyExec(sh *shard.Shard, x proto.Reader, end uint32, res *proto.Result) error {
	watches := x.ExecWatches()
	n := x.Count(2)
	items := make([]proto.ExecItem, 0, n)
	for range n {
		items = append(items, x.ExecItem())
	}
	if x.Err() != nil {
		res.Code = errs.BadRequest
		return nil
	}
	for i := range items {
		upload, large, err := items[i].Check()
		// An older release rejects a whole transaction that has an unknown command, so this one must too.
		if err != nil || !items[i].Read && proto.Kind(items[i].Bytes[0]).Level() > max(sh.Store.Level, 1) {
			res.Code = errs.BadRequest
			return nil
		}
		if large && sh.Uploads.ByID[upload] == nil {
			res.Code = errs.UploadNotFound // a missing upload fails the whole transaction
			return nil
		}
	}
	if res.Code = sh.Keyspace.CheckWatches(watches, sh.Store.Stamp.Cluster); res.Code != errs.OK {
		return nil
	}
	if keys.Admit(sh.Keyspace) != nil {
		res.Code = errs.Overloaded
		return nil
	}
	// Earlier commands of this log entry do not count against the transaction's write budget, so that they cannot make it fail halfway.
	sh.Keyspace.RowBytesExempt = sh.Keyspace.Rows.EntryBytes()
	out := &proto.StreamResult{Exec: make([]proto.ExecResult, len(items))}
	answers := sh.Store.Effects != nil && sh.Store.Effects.Answer
	recorded := sh.Store.Level >= feature.Level3 && !slices.ContainsFunc(items, proto.ExecItem.ReadsTopics)
	// A transaction's writes and reads have separate reply size budgets. What the writes may return affects replicated state, so it must
	// not depend on the reads, which may run only on the node that replies.
	sh.Store.ExecBudget = &proto.ReplyBudget{Left: proto.ExecReplyBytes, Shared: true}
	defer func() { sh.Store.ExecBudget, sh.Keyspace.RowBytesExempt = nil, 0 }()
	reads := proto.ReplyBudget{Left: proto.AnswerBytes}
	last := len(items) - 1 // index of the last write
	for last >= 0 && items[last].Read {
		last--
	}
	var keep func(proto.Result)
	if fx := sh.Store.Effects; fx != nil && !answers && !recorded && last < 0 && fx.KeepAnswer != nil {
		keep = fx.KeepAnswer(sh.Store.Origin)
		answers = keep != nil
	}
	// Reads before the transaction's last write use two reply size budgets. before is for reads that must not be truncated (see readFits),
	// and every node computes it identically. others is for the remaining reads.
	others := proto.ReplyBudget{Left: proto.AnswerBytes / 8}
	before := proto.ReplyBudget{Left: proto.AnswerBytes - others.Left, Shared: true}
	changed, short := false, false
	for i := range items {
		it, r := &items[i], &out.Exec[i]
		*proto.Unrecorded(r) = it.Read && !recorded
		room := &reads
		if it.Read && i < last && !short && sh.Store.Level >= feature.Level2 {
			left := before.Left
			whole, err := readFits(sh, it, &before)
			if before.Left == left {
				room = &others
			}
			if err != nil {
				return err
			}
			short = !whole
			if short && !changed {
				res.Code = errs.ReplyTooLarge
				return nil
			}
		}
		if short {
			r.Result.Code = errs.ReplyTooLarge
			continue
		}
		if it.Read {
			if answers || recorded {
				if err := execRead(sh, it, r, room); err != nil {
					return err
				}
			}
			continue
		}
		changed = true
		if err := Command(sh, it.Bytes, end-uint32(it.At), &r.Result); err != nil {
			return err
		}
		if r.Result.Stream != nil && answers {
			// Load the stream entries' fields now: a later command in this transaction may delete the entries.
			// Unavailable entries stay unloaded, so that LoadResult tries again and reports the error.
			err := sh.Topics.LoadEntriesLocked(proto.ResultEntries(r.Result.Stream))
			if err != nil && !errors.Is(err, integrity.ErrUnavailable) {
				return err
			}
		}
	}
	if answers {
		proto.LimitLargeEntries(out)
	}
	res.Stream = out
	if keep != nil {
		keep(*res)
	}
	return nil
}

// fieldNamesOverhead is the reply size of the field names added to a message published over HTTP.
const fieldNamesOverhead = 16

// readFits reports whether a read's complete result fits in room. If not, the rest of the transaction must not run: a client that reads and
// then deletes would lose the entries it never saw.
func readFits(sh *shard.Shard, it *proto.ExecItem, room *proto.ReplyBudget) (bool, error) {
	q, err := proto.DecodeQuery(it.Bytes)
	switch {
	case err != nil:
		return true, nil // execRead reports the read's error later, in that read's own reply
	case q.Kind == proto.QueryStreamRange, q.Kind == proto.QueryString, q.Kind == proto.QueryCall:
	case q.Kind == proto.QueryStreamRead && q.Stream != nil && q.Stream.Size == 0:
	default:
		return true, nil
	}
	q.Now = sh.Store.Stamp.Cluster
	a, err := stream.AnswerStream(sh, &q, room)
	if err != nil {
		if errs.CodeOf(err) == errs.Internal {
			return false, err
		}
		return errs.CodeOf(err) != errs.ReplyTooLarge, nil
	}
	for i := range a.Stream.Reads {
		read := &a.Stream.Reads[i]
		room.Left -= int64(len(read.Entries)) * fieldNamesOverhead
		if read.Cut || room.Left < 0 {
			return false, nil
		}
	}
	return len(a.Stream.Value) == 0 || room.Charge(uint64(len(a.Stream.Value)), !room.NonEmpty), nil
}

// execRead answers a read inside a transaction, from the state at that point. Once one read exceeds the reply budget (room), all later ones
// fail without running, because a discarded result costs as much to compute.
func execRead(sh *shard.Shard, it *proto.ExecItem, r *proto.ExecResult, room *proto.ReplyBudget) error {
	q, err := proto.DecodeQuery(it.Bytes)
	settings := q.Kind == proto.QueryTopic || q.Kind == proto.QueryGroup && q.DrainRate == 0
	switch {
	case err != nil || q.Kind < proto.QueryStreamFirst && !settings:
		r.Result.Code = errs.BadRequest
		return nil
	case room.Left <= 0:
		r.Result.Code = errs.ReplyTooLarge
		return nil
	}
	q.Now = sh.Store.Stamp.Cluster
	var a proto.Answer
	if settings {
		a, err = queue.Answer(sh, &q)
	} else if a, err = stream.AnswerStream(sh, &q, &proto.ReplyBudget{Left: proto.AnswerBytes}); err == nil {
		err = sh.Topics.LoadEntriesLocked(proto.AnswerEntries(a.Stream))
	}
	if errors.Is(err, integrity.ErrUnavailable) { // a read of payloads is not recorded, so it may fail on this node alone
		r.Result.Code = errs.Unreadable
		return nil
	}
	if err != nil {
		return proto.RefuseWith(&r.Result, err)
	}
	if !room.Charge(uint64(len(proto.AppendAnswer(nil, &a))), false) {
		room.Left = 0
		r.Result.Code = errs.ReplyTooLarge
		return nil
	}
	r.Answer = &a
	if a.Stream != nil && sh.Store.Level >= feature.Level2 {
		room.Left -= int64(a.Stream.Work) // the keys that the query examined also count against the reply budget
	}
	return nil
}

func applyUploaded(sh *shard.Shard, c *proto.Uploaded, res *proto.Result) error {
	u := sh.Uploads.ByID[c.Upload]
	switch {
	case c.Bytes > limits.BulkWriteBytesMax:
		res.Code = errs.BadRequest
		return nil
	case sh.Store.Level < feature.Level3:
		res.Code = errs.Unsupported
		return nil
	case u == nil || u.Topic != 0:
		res.Code = errs.UploadNotFound
		return nil
	case u.Bytes != c.Bytes || slices.ContainsFunc(sh.Uploads.NewParts, func(p upload.Part) bool { return p.Upload == u.ID }):
		res.Code = errs.Conflict
		return nil
	}
	cmd, err := sh.Uploads.ReadUpload(u.ID, u.Bytes)
	if err != nil {
		return err
	}
	if int64(len(cmd)) != u.Bytes {
		return fmt.Errorf("upload %d has %d bytes instead of %d: %w", u.ID, len(cmd), u.Bytes, proto.ErrMalformed)
	}
	sh.Uploads.EndUpload(u, true)
	if !proto.Uploadable(cmd) {
		res.Code = errs.BadRequest
		return nil
	}
	return Command(sh, cmd, 0, res)
}
