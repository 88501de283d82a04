package replies

import (
	"context"
	"hash/crc32"
	"net"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/memory"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// LoadParts loads the bodies of a reply's large entries from their stored parts, after the client has read its earlier replies. The
// caller must have called Settle.
func (q *Queue) LoadParts(entries []*proto.StreamEntry) error {
	entries = render.Unloaded(entries)
	if len(entries) == 0 {
		return nil
	}
	q.mu.Lock()
	q.awaitClientLocked(func() bool { return len(q.out.B)+q.writing > memory.FreeBytes })
	q.mu.Unlock()
	return q.Assemble(&q.held, entries)
}

// Assemble loads the bodies of large entries, and adds their memory to held.
func (q *Queue) Assemble(held *int64, entries []*proto.StreamEntry) error {
	err := q.memory.Reserve(held, render.PartBytes(entries))
	for i := 0; i < len(entries) && err == nil; i++ {
		err = q.assembleOne(entries[i])
	}
	return err
}

func (q *Queue) assembleOne(s *proto.StreamEntry) error {
	d := s.Parts()
	body := make([]byte, 0, d.Large.Bytes)
	for n := range d.Large.Parts {
		if q.memory.Context().Err() != nil {
			return net.ErrClosed
		}
		ctx, cancel := context.WithTimeout(context.Background(), q.config.RequestTimeout)
		part, err := q.config.LoadPart(ctx, d, n)
		cancel()
		if errs.CodeOf(err) == errs.MessageNotFound {
			s.Deleted = true // the entry was deleted while its parts were being read
			return nil
		}
		if err != nil {
			return err
		}
		body = append(body, part...)
	}
	if crc32.Checksum(body, castagnoli) != d.Large.CRC {
		return errs.New(errs.Internal, "the stored parts of a large entry are corrupt")
	}
	return s.SetBody(body)
}

// ErrLoadTimeout is the error for entries that were delivered to the client but could not be loaded.
var ErrLoadTimeout = errs.New(errs.RequestTimeout, "timed out loading large entries; they are pending and can be claimed")

// completeLater waits until this reply is first in the client's queue, then loads its large entries and completes it.
func (s *Slot) completeLater(r raft.Reply, entries []*proto.StreamEntry) {
	var err error
	if !s.AwaitTurn(context.Background(), memory.FreeBytes) || s.q.Assemble(&s.held, entries) != nil {
		err = ErrLoadTimeout
	}
	s.done(r, err)
}
