// Package staging uploads in parts what exceeds a log entry, and gives the small command that refers to them.
package staging

import (
	"context"
	"hash/crc32"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/semaphore"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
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

// Backend is the node.
type Backend interface {
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
}

// Stager makes the uploads of a server's clients. It is safe for concurrent use.
type Stager struct {
	backend Backend
	timeout time.Duration
	log     hclog.Logger
	// staged limits the number of uploads in progress.
	staged *semaphore.Weighted
}

// New returns a stager that allows timeout for each step of an upload.
func New(backend Backend, timeout time.Duration, log hclog.Logger) *Stager {
	return &Stager{backend, timeout, log, semaphore.NewWeighted(stagedMax)}
}

// Idle reports whether all Uploads have ended.
func (s *Stager) Idle() bool {
	idle := s.staged.TryAcquire(stagedMax)
	if idle {
		s.staged.Release(stagedMax)
	}
	return idle
}

// Uploads tracks the multi-part uploads of one oversized command. They count against the server's limit on concurrent uploads until End is
// called.
type Uploads struct {
	s       *Stager
	uploads []uint64
	places  int64
	once    sync.Once
}

// Entries uploads the fields of each XADD in parts, and changes the XADD to refer to its upload. After an error no entry has been added.
func (s *Stager) Entries(adds ...*proto.StreamAdd) (*Uploads, error) {
	if len(adds) > stagedMax {
		return nil, errs.New(errs.MessageTooLarge, "it has more than %d large entries", stagedMax)
	}
	return s.stageWith(len(adds), func(p *partWriter, i int) error {
		form, err := proto.WriteFields(p, adds[i].Fields)
		adds[i].Large, adds[i].ContentType, adds[i].Fields = &p.large, form, nil
		return err
	})
}

// stageWith uploads n large values in parts. It calls write to produce the contents of upload i.
func (s *Stager) stageWith(n int, write func(p *partWriter, i int) error) (*Uploads, error) {
	st := &Uploads{s: s, places: int64(n)}
	ctx, cancel := context.WithTimeout(context.Background(), s.timeout)
	err := s.staged.Acquire(ctx, st.places)
	cancel()
	if err != nil {
		return nil, errs.New(errs.Overloaded, "too many large entries are being written")
	}
	for i := range n {
		if err := s.stageOne(st, func(p *partWriter) error { return write(p, i) }); err != nil {
			st.End(true)
			if e := errs.From(err); e.Outcome() == errs.Unknown {
				err = errs.New(errs.Overloaded, "the large entry could not be uploaded").With(err)
			}
			return nil, err
		}
	}
	return st, nil
}

func (s *Stager) stageOne(st *Uploads, write func(*partWriter) error) error {
	r, err := s.step(&proto.UploadOpen{})
	if err != nil {
		return err
	}
	st.uploads = append(st.uploads, r.Upload)
	p := partWriter{s: s, large: proto.Large{Upload: r.Upload}, buf: make([]byte, 0, limits.PartBytes)}
	if err := write(&p); err != nil || len(p.buf) == 0 {
		return err
	}
	return p.send()
}

// step proposes one command of a multi-part upload (open or part) and waits for its result.
func (s *Stager) step(cmd proto.Command) (raft.Reply, error) {
	ctx, cancel := context.WithTimeout(context.Background(), s.timeout)
	defer cancel()
	r, err := s.backend.Propose(ctx, raft.Proposal{Command: cmd.AppendTo(nil)})
	if err == nil && r.Code != errs.OK {
		err = errs.Of(r.Code)
	}
	return r, err
}

// partWriter sends what is written to it as parts of an upload.
type partWriter struct {
	s     *Stager
	large proto.Large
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
	if _, err := p.s.step(&proto.UploadPart{Upload: p.large.Upload, Number: p.large.Parts, Data: p.buf}); err != nil {
		return err
	}
	p.large.Parts++
	p.large.Bytes += int64(len(p.buf))
	p.large.CRC = crc32.Update(p.large.CRC, castagnoli, p.buf)
	p.buf = p.buf[:0]
	return nil
}

// End releases the command's uploads from the server's limit on concurrent uploads. Call it when the command has a result or will not be
// sent. If drop is set, the uploads are aborted first.
func (st *Uploads) End(drop bool) {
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
				if _, err := st.s.backend.Propose(ctx, raft.Proposal{Command: (&proto.UploadAbort{Upload: id}).AppendTo(nil)}); err != nil {
					st.s.log.Debug("cannot abort an upload; it will expire", "error", err)
					return
				}
			}
		}()
	})
}
