package apply

import (
	"bytes"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/commands/queue"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/rowbuf"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

func applyTransaction(sh *shard.Shard, r proto.Reader, end uint32, res *proto.Result) error {
	decoded := proto.DecodeTransaction(&r)
	if r.Err() != nil || sh.Store.Level < feature.Level4 {
		res.Code = errs.BadRequest
		return nil
	}
	switch c := decoded.(type) {
	case *proto.Fence:
		sh.Fenced = true
		if c.Resume >= sh.Keyspace.Halt.Index {
			sh.Keyspace.Halt = keyspace.Halt{}
		}
		if c.Busy {
			sh.Keyspace.BusyMarks.Add(1)
		}
	case *proto.StageOpen:
		sh.Uploads.AbortUpload(sh.Uploads.Staged.Upload)
		if err := queue.OpenUpload(sh, &proto.UploadOpen{}, res); err != nil || res.Code != errs.OK {
			return err
		}
		sh.Uploads.Staged = upload.StagedRows{Upload: res.Upload, Delta: new(rowbuf.Staged)}
	case *proto.TransactionCommit:
		sh.Committed = commitHolds(sh, c)
		if !sh.Committed {
			res.Code = errs.KeyChanged
			return nil
		}
		return applyCommit(c, sh, end)
	case *proto.TransactionOutcome:
		var err error
		if !sh.Committed {
			res.Code, res.Parked = errs.KeyChanged, true
		} else if *res, err = proto.DecodeResult(bytes.Clone(c.Result)); err != nil || res.Parked || res.HasContents() {
			*res = proto.Result{Code: errs.OutcomeUnknown}
		} else {
			sh.Uploads.AbortUpload(c.Upload)
		}
	}
	return nil
}

func commitHolds(sh *shard.Shard, c *proto.TransactionCommit) bool {
	if c.Rows != sh.Keyspace.Rows.Hash || c.Staged != 0 && (c.Staged != sh.Uploads.Staged.Upload || !sh.Uploads.Staged.Delta.Complete()) {
		return false
	}
	for _, id := range c.Requests {
		if !sh.Awaited(id) {
			return false
		}
	}
	for _, w := range c.Streams {
		if t := sh.Topics.ByName[w.Key]; t == nil || t.Version() != w.Version {
			return false
		}
	}
	return GuardHolds(sh, &c.StreamGuard)
}

// A transaction's uploaded row changes are copied into the write buffer if they are within this number and size. Larger changes are
// attached to the buffer as a read-only layer, and all keys are reported as changed.
const (
	CopiedRowsMax  = 8192
	copiedBytesMax = 16 << 20
)

func applyCommit(c *proto.TransactionCommit, sh *shard.Shard, end uint32) error {
	sh.Store.ScriptTime = c.StreamGuard.At
	err := applyStreamChanges(sh, c.Changes, end)
	if err == nil && c.Staged != 0 {
		err = applyUploadedChanges(sh, sh.Uploads.Staged.Delta.TakeStreamChanges())
	}
	sh.Store.ScriptTime = (proto.Stamp{})
	if err != nil {
		return err
	}
	if u := sh.Uploads.ByID[c.Staged]; u != nil {
		if sh.Uploads.Staged.Delta.Len() <= CopiedRowsMax && u.Bytes <= copiedBytesMax {
			sh.Uploads.Staged.Delta.CopyTo(rowWriter{sh})
		} else {
			sh.Keyspace.Splice(sh.Uploads.Staged.Delta, uint64(u.CRC))
			sh.Store.DirtyBytes.Add(sh.Store.Config.CheckpointDirtyBytes)
		}
		sh.Uploads.EndUpload(u, true)
	}
	rowbuf.Decode(c.Delta, rowWriter{sh})
	sh.Keyspace.Sweeper.Expect(c.FirstExpiry)
	return nil
}

// rowWriter writes a transaction's changed rows to the keyspace, and reports a key as changed when its header row is written.
type rowWriter struct{ sh *shard.Shard }

func (w rowWriter) Set(row, value []byte) {
	w.sh.Keyspace.Rows.Set(row, value)
	if key, ok := kv.KeyOfRow(row); ok {
		w.sh.Keyspace.KeyChanged(key.DB, key.Name, kv.Kind(value[0]))
	}
}

func (w rowWriter) Delete(row []byte) {
	w.sh.Keyspace.Rows.Delete(row)
	if key, ok := kv.KeyOfRow(row); ok {
		w.sh.Keyspace.KeyChanged(key.DB, key.Name, kv.KindNone)
	}
}

func (w rowWriter) Drop(prefix []byte) { w.sh.Keyspace.Rows.Drop(prefix) }

// Unwrap returns the result of a script or transaction that is encoded inside r. A result too large for a log entry was replicated in
// parts, as an upload, and is read from there.
func Unwrap(us *upload.Set, r *proto.Result) (proto.Result, error) {
	if r.Upload == 0 {
		return proto.DecodeResult(r.Stream.Value)
	}
	switch contents, err := us.LoadUpload(r.Upload, r.Count); {
	case err != nil:
		return proto.Result{}, err
	case r.Stream != nil: // contents is the RESP reply itself, not an encoded Result
		return proto.Result{Stream: &proto.StreamResult{Value: contents}}, nil
	default:
		return proto.DecodeResult(contents)
	}
}

// A transaction replicates the headers of streams as rows, and their contents as a list of changes, each with its length:
//
//	command  1 | stream command
//	drop     2 | name
//	expire   3 | name | cluster ms | wall ms
//	move     4 | from | to
//	copy     5 | from | to
//	flush    6 | database u8
//	event    7 | keyspace notification of a key command (feature level 8)
const (
	ChangeCommand = 1 + iota
	ChangeDrop
	ChangeExpire
	ChangeMove
	ChangeCopy
	ChangeFlush
	ChangeEvent
)

// applyStreamChanges applies a transaction's stream changes, which end at offset end of the log entry. It leaves the keys' header rows
// alone.
func applyStreamChanges(sh *shard.Shard, changes []byte, end uint32) (err error) {
	m, res := (*keys.Mirror)(sh), new(proto.Result)
	for list := proto.NewReader(changes); len(list.Rest) > 0 && err == nil; {
		r := proto.NewReader(list.Bytes())
		switch r.Byte() {
		case ChangeCommand:
			if len(r.Rest) > 0 && proto.Kinds[r.Rest[0]].InExec && !proto.KeyCommand(proto.Kind(r.Rest[0])) {
				m.Follow(func(sh *shard.Shard) {
					*res = proto.Result{}
					err = Command(sh, r.Rest, end-uint32(len(list.Rest)+len(r.Rest)), res)
				})
			}
		case ChangeDrop:
			m.DropStream(kv.Split(r.Bytes()))
		case ChangeExpire:
			if name := r.Bytes(); sh.Topics.ByName[string(name)] != nil {
				db, key := kv.Split(name)
				m.ExpireStream(db, key, kv.Expiry{At: r.Varint(), Wall: r.Varint()})
			}
		case ChangeMove: // no validation here: the leader has already validated stream moves and copies
			_ = m.MoveStream(store.KeyOf(r.Text()), store.KeyOf(r.Text()))
		case ChangeCopy:
			_ = m.CopyStream(store.KeyOf(r.Text()), store.KeyOf(r.Text()))
		case ChangeFlush:
			m.FlushStreams(int(r.UpTo(kv.Databases - 1)))
		case ChangeEvent:
			sh.Keyspace.NotifyEncoded(r.Rest)
		}
	}
	return err
}

// applyUploadedChanges applies stream changes that did not fit the commit's log entry.
func applyUploadedChanges(sh *shard.Shard, pieces [][]byte) error {
	for i, changes := range pieces {
		pieces[i] = nil
		if i > 0 && i == len(pieces)/16 {
			sh.Topics.GrowOpen(len(pieces)/i + 1)
		}
		sh.Keyspace.BeginLongStep()
		err := sh.Topics.WithRecordsFrom(changes, func() error {
			return applyStreamChanges(sh, changes, uint32(len(changes)))
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// GuardHolds reports whether the preconditions of a script's stream commands still hold at the log entry being applied.
func GuardHolds(sh *shard.Shard, g *proto.StreamGuard) bool {
	changed := func(v proto.GroupVersion) bool {
		t := sh.Topics.ByInc[v.Topic]
		return t == nil || group.Of(t).ByInc[v.Group] == nil || group.Of(t).ByInc[v.Group].Version() != v.Version || sh.Groups.Limit.Full != g.Crowded
	}
	ended := func(id uint64) bool { return sh.Uploads.ByID[id] == nil }
	return (g.Until == 0 || sh.Store.Stamp.Cluster < g.Until) && !slices.ContainsFunc(g.Groups, changed) && !slices.ContainsFunc(g.Uploads, ended)
}
