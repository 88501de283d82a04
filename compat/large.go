package compat

import (
	"context"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

// Entries above limits.FieldsBytesMax are uploaded one part at a time, like large messages over HTTP. Nothing is visible until the XADD or
// its EXEC is applied, as a small command in pipeline order. A read assembles the parts from this node's store once the client has consumed
// the earlier replies. So a client holds at most one large entry in memory however long its pipeline, and blocks no other client.

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// stagedMax limits the multi-part uploads that all Valkey clients together may have in progress: half of the node's limit.
const stagedMax = limits.UploadsPerNodeMax / 2

// abortTimeout is the timeout for aborting uploads. One that is not aborted expires by itself.
const abortTimeout = 5 * time.Second

// staging tracks the multi-part uploads of one oversized command. They count against the server's limit on concurrent uploads until end is
// called.
type staging struct {
	s       *Server
	uploads []uint64
	places  int64
	once    sync.Once
}

// stage uploads the fields of each XADD in parts, and changes the XADD to refer to its upload. After an error no entry has been added.
func (c *conn) stage(adds ...*engine.StreamAdd) (*staging, error) {
	if len(adds) > stagedMax {
		return nil, errs.New(errs.MessageTooLarge, "it has more than %d large entries", stagedMax)
	}
	return c.stageWith(len(adds), func(p *partWriter, i int) error {
		form, err := engine.WriteFields(p, adds[i].Fields)
		adds[i].Large, adds[i].ContentType, adds[i].Fields = &p.large, form, nil
		return err
	})
}

// stageWith uploads n large values in parts. It calls write to produce the contents of upload i.
func (c *conn) stageWith(n int, write func(p *partWriter, i int) error) (*staging, error) {
	st := &staging{s: c.s, places: int64(n)}
	ctx, cancel := c.requestContext()
	err := c.s.staged.Acquire(ctx, st.places)
	cancel()
	if err != nil {
		return nil, errs.New(errs.Overloaded, "too many large entries are being written")
	}
	for i := range n {
		if err := c.s.stageOne(st, func(p *partWriter) error { return write(p, i) }); err != nil {
			st.end(true)
			if e := errs.From(err); e.Outcome() == errs.Unknown {
				err = errs.New(errs.Overloaded, "the large entry could not be uploaded").With(err)
			}
			return nil, err
		}
	}
	return st, nil
}

func (s *Server) stageOne(st *staging, write func(*partWriter) error) error {
	r, err := s.step(&engine.UploadOpen{})
	if err != nil {
		return err
	}
	st.uploads = append(st.uploads, r.Upload)
	p := partWriter{s: s, large: engine.Large{Upload: r.Upload}, buf: make([]byte, 0, limits.PartBytes)}
	if err := write(&p); err != nil || len(p.buf) == 0 {
		return err
	}
	return p.send()
}

// step proposes one command of a multi-part upload (open or part) and waits for its result.
func (s *Server) step(cmd engine.Command) (raft.Reply, error) {
	ctx, cancel := context.WithTimeout(context.Background(), s.limits.RequestTimeout)
	defer cancel()
	r, err := s.backend.Propose(ctx, raft.Proposal{Command: cmd.AppendTo(nil)})
	if err == nil && r.Code != errs.OK {
		err = errs.Of(r.Code)
	}
	return r, err
}

// partWriter sends what is written to it as parts of an upload.
type partWriter struct {
	s     *Server
	large engine.Large
	buf   []byte
}

// Write implements io.Writer.
func (p *partWriter) Write(b []byte) (int, error) {
	written := len(b)
	for len(b) > 0 {
		n := min(len(b), limits.PartBytes-len(p.buf))
		p.buf, b = append(p.buf, b[:n]...), b[n:]
		if len(p.buf) == limits.PartBytes {
			if err := p.send(); err != nil {
				return 0, err
			}
		}
	}
	return written, nil
}

func (p *partWriter) send() error {
	if _, err := p.s.step(&engine.UploadPart{Upload: p.large.Upload, Number: p.large.Parts, Data: p.buf}); err != nil {
		return err
	}
	p.large.Parts++
	p.large.Bytes += int64(len(p.buf))
	p.large.CRC = crc32.Update(p.large.CRC, castagnoli, p.buf)
	p.buf = p.buf[:0]
	return nil
}

// end releases the command's uploads from the server's limit on concurrent uploads. Call it when the command has a result or will not be
// sent. If drop is set, the uploads are aborted first.
func (st *staging) end(drop bool) {
	if st == nil {
		return
	}
	st.once.Do(func() {
		if !drop || len(st.uploads) == 0 {
			st.s.staged.Release(st.places)
			return
		}
		go func() {
			defer st.s.staged.Release(st.places)
			ctx, cancel := context.WithTimeout(context.Background(), abortTimeout)
			defer cancel()
			for _, id := range st.uploads {
				if _, err := st.s.backend.Propose(ctx, raft.Proposal{Command: (&engine.UploadAbort{Upload: id}).AppendTo(nil)}); err != nil {
					st.s.log.Debug("cannot abort an upload; it will expire", "error", err)
					return
				}
			}
		}()
	})
}

// submitLarge uploads the entry of an XADD that does not fit in one command, then submits the XADD.
func (c *conn) submitLarge(op *operation.Op) {
	st, err := c.stage(op.Command.(*engine.StreamAdd))
	if err != nil {
		c.replies.Fail(render.ErrorText(err))
		return
	}
	c.submit(op.Command.AppendTo(nil), op.Format, st, 0, nil)
}

// execRoom is the most bytes that a transaction's commands may take in one log entry. Entries that are uploaded separately do not count.
const execRoom = limits.EntryBytesMax - limits.EntryBytesMax/8

// stageExec uploads the XADD entries of a transaction separately, largest first, until none is oversized and the remaining commands fit in
// one log entry. It returns nil if no upload is needed, or if the caller should upload the whole transaction with stageBulk instead.
func (c *conn) stageExec(ops []operation.Op) (*staging, error) {
	size, added := 0, 0
	var adds []int
	for i := range ops {
		size += ops[i].Size + 64
		if _, ok := ops[i].Command.(*engine.StreamAdd); ok {
			adds, added = append(adds, i), added+ops[i].Size
		}
	}
	if size > execRoom && (len(adds) == 0 || size-added > execRoom/2) {
		level := uint32(kv.FirstLevel)
		if len(adds) > 0 {
			level = feature.Level4
		}
		if bulk, err := c.s.cluster.HasLevel(level); bulk || err != nil {
			return nil, err
		}
	}
	slices.SortStableFunc(adds, func(a, b int) int { return ops[b].Size - ops[a].Size })
	var large []*engine.StreamAdd
	for _, i := range adds {
		if size <= execRoom && ops[i].Size <= limits.FieldsBytesMax {
			break
		}
		size -= ops[i].Size
		large = append(large, ops[i].Command.(*engine.StreamAdd))
	}
	if size > execRoom || len(large) > stagedMax {
		if bulk, err := c.s.cluster.HasLevel(feature.Level5); bulk || err != nil {
			return nil, err
		}
	}
	if size > execRoom {
		return nil, errs.New(errs.MessageTooLarge, "it has more than %d bytes, not counting its large entries", execRoom)
	}
	if len(large) == 0 {
		return nil, nil
	}
	return c.stage(large...)
}
