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

// BusyMarks counts the fences with Busy that this node has applied. It does not block on Apply.
func (e *Engine) BusyMarks() uint64 { return e.busyMarks.Load() }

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

func applyTransaction(e *Engine, r reader, end uint32, res *Result) error {
	decoded := decodeTransaction(&r)
	if r.Err() != nil || e.level < feature.Level4 {
		res.Code = errs.BadRequest
		return nil
	}
	switch c := decoded.(type) {
	case *Fence:
		if e.fenced = true; c.Resume >= e.halt.index {
			e.halt = halt{}
		}
		if c.Busy {
			e.busyMarks.Add(1)
		}
	case *stageOpen:
		e.abortUpload(e.staged.upload)
		open := newReader((&UploadOpen{}).AppendTo(nil)[2:])
		if err := e.applyUploadOpen(&open, res); err != nil || res.Code != errs.OK {
			return err
		}
		e.staged = stagedRows{res.Upload, rowbuf.NewStaged()}
	case *transactionCommit:
		if e.committed = c.holds(e); !e.committed {
			res.Code = errs.KeyChanged
			return nil
		}
		return c.apply(e, end)
	case *transactionOutcome:
		var err error
		if !e.committed {
			res.Code, res.Parked = errs.KeyChanged, true
		} else if *res, err = DecodeResult(bytes.Clone(c.result)); err != nil || res.Parked || res.HasContents() {
			*res = Result{Code: errs.OutcomeUnknown}
		} else {
			e.abortUpload(c.upload)
		}
	}
	return nil
}

func (e *Engine) abortUpload(id uint64) {
	if u := e.uploads[id]; u != nil {
		e.endUpload(u, true)
	}
}

// holds reports whether the commit's preconditions still hold.
func (c *transactionCommit) holds(e *Engine) bool {
	if c.rows != e.rows.Hash || c.staged != 0 && (c.staged != e.staged.upload || !e.staged.delta.Complete()) {
		return false
	}
	for _, id := range c.requests {
		if !e.awaited(id) {
			return false
		}
	}
	for _, w := range c.streams {
		if t := e.topics[w.Key]; t == nil || t.changed != w.Version {
			return false
		}
	}
	return c.streamGuard.holds(e)
}

// awaited reports whether the request's client session can record a result for it and has none yet.
func (e *Engine) awaited(id requestID) bool {
	in := e.intakes[id.intake]
	return in != nil && id.number >= in.lowest && in.room(id.number) && in.find(id.number) == nil
}

// A staged delta up to these sizes is copied into the write buffer. A larger one is spliced in, and its keys are not listed.
const (
	copiedRowsMax  = 8192
	copiedBytesMax = 16 << 20
)

func (c *transactionCommit) apply(e *Engine, end uint32) error {
	e.scriptTime = c.streamGuard.at
	err := applyStreamChanges(e, c.changes, end)
	if e.scriptTime = (Stamp{}); err != nil {
		return err
	}
	if u := e.uploads[c.staged]; u != nil {
		if e.staged.delta.Len() <= copiedRowsMax && u.bytes <= copiedBytesMax {
			e.staged.delta.CopyTo(rowWriter{e})
		} else {
			e.rows.Splice(e.staged.delta, uint64(u.crc))
			e.dirtRough.Add(e.o.CheckpointDirtyBytes)
			e.allKeysChanged(1<<kv.Databases - 1)
		}
		e.endUpload(u, true)
	}
	rowbuf.Decode(c.delta, rowWriter{e})
	e.sweeper.Expect(c.firstExpiry)
	return nil
}

// rowWriter applies the rows of a delta, and reports the keys whose headers they are.
type rowWriter struct{ e *Engine }

func (w rowWriter) Set(row, value []byte) {
	w.e.rows.Set(row, value)
	if key, ok := kv.KeyOfRow(row); ok {
		w.e.keyChanged(key.DB, key.Name, kv.Kind(value[0]))
	}
}

func (w rowWriter) Delete(row []byte) {
	w.e.rows.Delete(row)
	if key, ok := kv.KeyOfRow(row); ok {
		w.e.keyChanged(key.DB, key.Name, kv.KindNone)
	}
}

func (w rowWriter) Drop(prefix []byte) { w.e.rows.Drop(prefix) }

// stagedRows is the delta of a large transaction that has not committed. The upload is its durable form.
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

// load rebuilds the delta from the upload's checkpointed parts.
func (s *stagedRows) load(e *Engine, upload uint64) error {
	u := e.uploads[upload]
	if u == nil {
		return nil
	}
	*s = stagedRows{upload, rowbuf.NewStaged()}
	for number := range u.parts {
		part, err := e.readPart(0, upload, number, false)
		if err != nil {
			return err
		}
		if part == nil {
			return fmt.Errorf("part %d of upload %d is missing: %w", number, upload, errMalformed)
		}
		s.delta.Add(part)
	}
	return nil
}

// Wrapped reports whether the result stands for another one, which Engine.Unwrap returns.
func (r *Result) Wrapped() bool { return r.wrapped }

// Unwrap returns the result that a wrapped one stands for. If r.Upload is not 0, this engine must have applied the entry of r, and the
// caller aborts the upload afterwards.
func (e *Engine) Unwrap(r *Result) (Result, error) {
	if r.Upload == 0 {
		return DecodeResult(r.Stream.Value)
	}
	switch contents, err := e.loadUpload(r.Upload, r.Count); {
	case err != nil:
		return Result{}, err
	case r.Stream != nil: // the upload holds only Stream.Value
		return Result{Stream: &StreamResult{Value: contents}}, nil
	default:
		return DecodeResult(contents)
	}
}
