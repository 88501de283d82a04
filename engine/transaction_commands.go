package engine

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"

	"tercet.dev/tercet/engine/internal/rowbuf"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
)

// CmdTransaction is the kind of the commands with which the leader replicates a Transaction. Clients cannot propose them.
//
//	fence    1 | resume | busy u8
//	stage    2
//	commit   3 | rows hash u64le | staged upload | first expiry | n | (intake, number) × n | n | (stream, version) × n | stream guard | delta | stream changes
//	outcome  4 | upload of the request | result
const CmdTransaction Kind = 102

const (
	stepFence = 1 + iota
	stepStage
	stepCommit
	stepOutcome
)

// Fence says that the leader is holding key commands back for a Transaction. Its entry deletes no expired keys.
type Fence struct {
	// Resume ends a halt that began at or below this index.
	Resume uint64
	// Busy tells every node that its commands are waiting for transactions: see Engine.BusyMarks.
	Busy bool
}

// Kind implements Command.
func (c *Fence) Kind() Kind { return CmdTransaction }

// AppendTo implements Command.
func (c *Fence) AppendTo(b []byte) []byte {
	return codec.AppendBool(binary.AppendUvarint(appendStep(b, stepFence), c.Resume), c.Busy)
}

// busyMarks implements Engine.BusyMarks.
func busyMarks(ks *keyspaceState) uint64 { return ks.busyMarks.Load() }

func appendStep(b []byte, step byte) []byte {
	return append(b, byte(CmdTransaction), commandVersion, step)
}

// stageOpen opens an upload for the delta of a large transaction, and aborts the previous such
// upload.
type stageOpen struct{}

func (*stageOpen) Kind() Kind               { return CmdTransaction }
func (*stageOpen) AppendTo(b []byte) []byte { return appendStep(b, stepStage) }

// requestID names a command by its intake and number.
type requestID struct {
	intake IntakeID
	number uint64
}

// transactionCommit applies a transaction if the state is the one that the leader has checked it against. Otherwise its result has
// errs.KeyChanged.
type transactionCommit struct {
	// rows is the hash of the keyspace's rows.
	rows uint64
	// staged is the upload with the first part of the delta, or 0.
	staged uint64
	// firstExpiry is the earliest time that the delta adds to an expiry index.
	firstExpiry int64
	// requests must have no recorded results.
	requests []requestID
	// streams are the versions of the streams that were used.
	streams     []Watch
	streamGuard streamGuard
	delta       []byte
	// changes are the changes of streams: see streamRecorder. They come last, because new entries are stored from the log entry.
	changes []byte
}

func (c *transactionCommit) Kind() Kind { return CmdTransaction }

func (c *transactionCommit) AppendTo(b []byte) []byte {
	b = binary.LittleEndian.AppendUint64(appendStep(b, stepCommit), c.rows)
	for _, n := range [...]uint64{c.staged, uint64(max(c.firstExpiry, 0)), uint64(len(c.requests))} {
		b = binary.AppendUvarint(b, n)
	}
	for _, id := range c.requests {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(id.intake)), id.number)
	}
	b = binary.AppendUvarint(b, uint64(len(c.streams)))
	for _, w := range c.streams {
		b = binary.AppendUvarint(codec.AppendBytes(b, w.Key), w.Version)
	}
	return append(codec.AppendBytes(codec.AppendBytes(b, c.streamGuard.appendTo(nil)), c.delta), c.changes...)
}

// transactionOutcome records a request's result. It is proposed under the request's number, after
// the commit in the same entry. If the commit failed, its result is Parked.
type transactionOutcome struct {
	// upload is the upload that carried the request, if any. Applying the outcome deletes it.
	upload uint64
	result []byte
}

func (c *transactionOutcome) Kind() Kind { return CmdTransaction }

func (c *transactionOutcome) AppendTo(b []byte) []byte {
	return append(binary.AppendUvarint(appendStep(b, stepOutcome), c.upload), c.result...)
}

func decodeTransaction(r *reader) Command {
	switch r.Byte() {
	case stepFence:
		return &Fence{Resume: r.Uvarint(), Busy: r.Bool()}
	case stepStage:
		return &stageOpen{}
	case stepCommit:
		c := &transactionCommit{rows: r.Uint64(), staged: r.Uvarint(), firstExpiry: int64(r.UpTo(math.MaxInt64))}
		for range r.Count(2) {
			c.requests = append(c.requests, requestID{IntakeID(r.Uvarint()), r.Uvarint()})
		}
		c.streams, c.streamGuard, c.delta, c.changes = r.execWatches(), r.streamGuard(), r.Bytes(), r.Take(uint64(len(r.Rest)))
		if len(rowbuf.Decode(c.delta, nil)) > 0 {
			r.Fail()
		}
		return c
	case stepOutcome:
		return &transactionOutcome{upload: r.Uvarint(), result: r.Take(uint64(len(r.Rest)))}
	}
	r.Fail()
	return nil
}

func applyTransaction(sh *shardState, r reader, end uint32, res *Result) error {
	decoded := decodeTransaction(&r)
	if r.Err() != nil || sh.level < feature.Level4 {
		res.Code = errs.BadRequest
		return nil
	}
	switch c := decoded.(type) {
	case *Fence:
		if sh.fenced = true; c.Resume >= sh.Keyspace.halt.index {
			sh.Keyspace.halt = halt{}
		}
		if c.Busy {
			sh.Keyspace.busyMarks.Add(1)
		}
	case *stageOpen:
		sh.Uploads.abortUpload(sh.Uploads.staged.upload)
		open := newReader((&UploadOpen{}).AppendTo(nil)[2:])
		if err := applyUploadOpen(sh, &open, res); err != nil || res.Code != errs.OK {
			return err
		}
		sh.Uploads.staged = stagedRows{res.Upload, rowbuf.NewStaged()}
	case *transactionCommit:
		if sh.committed = commitHolds(sh, c); !sh.committed {
			res.Code = errs.KeyChanged
			return nil
		}
		return applyCommit(c, sh, end)
	case *transactionOutcome:
		var err error
		if !sh.committed {
			res.Code, res.Parked = errs.KeyChanged, true
		} else if *res, err = DecodeResult(bytes.Clone(c.result)); err != nil || res.Parked || res.HasContents() {
			*res = Result{Code: errs.OutcomeUnknown}
		} else {
			sh.Uploads.abortUpload(c.upload)
		}
	}
	return nil
}

func (us *uploadState) abortUpload(id uint64) {
	if u := us.uploads[id]; u != nil {
		us.endUpload(u, true)
	}
}

// commitHolds reports whether the commit's preconditions still hold.
func commitHolds(sh *shardState, c *transactionCommit) bool {
	if c.rows != sh.Keyspace.rows.Hash || c.staged != 0 && (c.staged != sh.Uploads.staged.upload || !sh.Uploads.staged.delta.Complete()) {
		return false
	}
	for _, id := range c.requests {
		if !sh.awaited(id) {
			return false
		}
	}
	for _, w := range c.streams {
		if t := sh.Topics.topics[w.Key]; t == nil || t.changed != w.Version {
			return false
		}
	}
	return guardHolds(sh, &c.streamGuard)
}

// awaited reports whether the request's client session can record a result for it and has none yet.
func (sh *shardState) awaited(id requestID) bool {
	in := sh.Sessions.intakes[id.intake]
	return in != nil && id.number >= in.lowest && in.room(id.number) && in.find(id.number) == nil
}

// A staged delta up to these sizes is copied into the write buffer. A larger one is spliced in, and its keys are not listed.
const (
	copiedRowsMax  = 8192
	copiedBytesMax = 16 << 20
)

func applyCommit(c *transactionCommit, sh *shardState, end uint32) error {
	sh.scriptTime = c.streamGuard.at
	err := applyStreamChanges(sh, c.changes, end)
	if sh.scriptTime = (Stamp{}); err != nil {
		return err
	}
	if u := sh.Uploads.uploads[c.staged]; u != nil {
		if sh.Uploads.staged.delta.Len() <= copiedRowsMax && u.bytes <= copiedBytesMax {
			sh.Uploads.staged.delta.CopyTo(rowWriter{sh})
		} else {
			sh.Keyspace.rows.Splice(sh.Uploads.staged.delta, uint64(u.crc))
			sh.dirtRough.Add(sh.o.CheckpointDirtyBytes)
			sh.allKeysChanged(1<<kv.Databases - 1)
		}
		sh.Uploads.endUpload(u, true)
	}
	rowbuf.Decode(c.delta, rowWriter{sh})
	sh.Keyspace.sweeper.Expect(c.firstExpiry)
	return nil
}

// rowWriter applies the rows of a delta, and reports the keys whose headers they are.
type rowWriter struct{ sh *shardState }

func (w rowWriter) Set(row, value []byte) {
	w.sh.Keyspace.rows.Set(row, value)
	if key, ok := kv.KeyOfRow(row); ok {
		w.sh.Keyspace.keyChanged(key.DB, key.Name, kv.Kind(value[0]))
	}
}

func (w rowWriter) Delete(row []byte) {
	w.sh.Keyspace.rows.Delete(row)
	if key, ok := kv.KeyOfRow(row); ok {
		w.sh.Keyspace.keyChanged(key.DB, key.Name, kv.KindNone)
	}
}

func (w rowWriter) Drop(prefix []byte) { w.sh.Keyspace.rows.Drop(prefix) }

// delayedRows is the delta of a large transaction that has not committed. The upload is its durable form.
type stagedRows struct {
	upload uint64
	delta  *rowbuf.Staged
}

// add must be called for each part of every upload.
func (s *stagedRows) add(upload uint64, part []byte) {
	if upload == s.upload {
		s.delta.Add(part)
	}
}

// end must be called when any upload ends.
func (s *stagedRows) end(upload uint64) {
	if upload == s.upload {
		*s = stagedRows{}
	}
}

// loadStagedRows rebuilds the delta from the upload's checkpointed parts.
func (us *uploadState) loadStagedRows(upload uint64) error {
	u := us.uploads[upload]
	if u == nil {
		return nil
	}
	us.staged = stagedRows{upload, rowbuf.NewStaged()}
	for number := range u.parts {
		part, err := us.readPart(0, upload, number, false)
		if err != nil {
			return err
		}
		if part == nil {
			return fmt.Errorf("part %d of upload %d is missing: %w", number, upload, errMalformed)
		}
		us.staged.delta.Add(part)
	}
	return nil
}

// Wrapped reports whether the result stands for another one, which Engine.Unwrap returns.
func (r *Result) Wrapped() bool { return r.wrapped }

// wrap marks r as a reference to the real result: see Engine.Unwrap.
func wrap(r Result) Result {
	r.wrapped = true
	return r
}

// unwrap implements Engine.Unwrap.
func unwrap(us *uploadState, r *Result) (Result, error) {
	if r.Upload == 0 {
		return DecodeResult(r.Stream.Value)
	}
	switch contents, err := us.loadUpload(r.Upload, r.Count); {
	case err != nil:
		return Result{}, err
	case r.Stream != nil: // the upload holds only Stream.Value
		return Result{Stream: &StreamResult{Value: contents}}, nil
	default:
		return DecodeResult(contents)
	}
}
