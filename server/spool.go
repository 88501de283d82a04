package server

import (
	"bytes"
	"io"
	"net/http"
	"os"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
)

// A batch that is too large for one log entry is spooled to a temporary file until it has arrived completely, and is then stored in
// several steps. The file is unlinked at once, so a crash leaves nothing behind.

const (
	// spoolsMax limits the batches spooled at once, so that together they fit a node's default disk reserve.
	spoolsMax = 8
	// spoolWindow is the size of the buffer for reading and searching a spool file.
	spoolWindow = 64 << 10
	// stepBytes is the approximate size of one command of a spooled batch. It is small so that concurrent publishes do not wait long.
	stepBytes = 512 << 10
	// spoolMemory is what a batch in a temporary file takes from the memory budget: the message bodies of one publish command, that
	// command's encoding, and the file's read buffer.
	spoolMemory = 2*(stepBytes+limits.MessageBytesMax) + spoolWindow
)

// extent is a byte range [from, to) in the body of a batch.
type extent struct{ from, to int64 }

func (x extent) len() int64 { return x.to - x.from }

// source is the body of a batch.
type source interface {
	size() int64
	// index returns the offset of the first needle in [from, to), or -1.
	index(from, to int64, needle []byte) (int64, *errs.Error)
	// bytes returns the bytes in a short range [from, to). The caller must not modify them.
	bytes(from, to int64) ([]byte, *errs.Error)
	// reader returns a reader for an extent.
	reader(at extent) io.Reader
}

// memory is a batch body that is held in memory.
type memory []byte

func (m memory) size() int64 { return int64(len(m)) }

func (m memory) index(from, to int64, needle []byte) (int64, *errs.Error) {
	i := bytes.Index(m[from:to], needle)
	if i < 0 {
		return -1, nil
	}
	return from + int64(i), nil
}

func (m memory) bytes(from, to int64) ([]byte, *errs.Error) { return m[from:to:to], nil }

func (m memory) reader(at extent) io.Reader { return bytes.NewReader(m[at.from:at.to]) }

// spool is a batch body that is held in a temporary file.
type spool struct {
	f      *os.File
	length int64
	window []byte
}

func (s *spool) size() int64 { return s.length }

func (s *spool) readAt(b []byte, from int64) *errs.Error {
	if _, err := s.f.ReadAt(b, from); err != nil {
		return errs.New(errs.Internal, "cannot read the temporary file of a large batch").With(err)
	}
	return nil
}

func (s *spool) index(from, to int64, needle []byte) (int64, *errs.Error) {
	for from+int64(len(needle)) <= to {
		b := s.window[:min(int64(len(s.window)), to-from)]
		if e := s.readAt(b, from); e != nil {
			return 0, e
		}
		if i := bytes.Index(b, needle); i >= 0 {
			return from + int64(i), nil
		}
		from += int64(len(b) - len(needle) + 1)
	}
	return -1, nil
}

func (s *spool) bytes(from, to int64) ([]byte, *errs.Error) {
	b := make([]byte, to-from)
	return b, s.readAt(b, from)
}

func (s *spool) reader(at extent) io.Reader { return io.NewSectionReader(s.f, at.from, at.len()) }

// sendSpooled handles a batch that is too large for memory. prefix is the part of the body that was already read.
func (x *exchange) sendSpooled(b *batch, prefix []byte, boundary string, require raft.Require) *errs.Error {
	if !request.TryAdd(&x.s.spooled, 1, spoolsMax) {
		x.Load.RefusedBytes.Add(1)
		x.CloseConn = true
		return errs.New(errs.Overloaded, "this node is already receiving %d large batches", spoolsMax)
	}
	defer x.s.spooled.Add(-1)
	src, e := x.spool(prefix)
	if e != nil {
		x.CloseConn = true
		return e
	}
	defer src.f.Close()
	// Storing the batch takes an unknown number of commands, so clear the response's write deadline until they are done.
	_ = http.NewResponseController(x.W).SetWriteDeadline(time.Time{})
	e = b.parse(src, boundary)
	if e == nil {
		e = x.meter(int(src.length))
	}
	if e == nil {
		e = x.TakeSlot()
	}
	if e == nil {
		e = x.storeInSteps(b, src, require)
	}
	x.SetWriteDeadline(0)
	if e != nil {
		return e
	}
	buf := request.GetBuffer(0)
	defer request.PutBuffer(buf)
	return x.writeBatch(b, buf)
}

func (x *exchange) spool(prefix []byte) (_ *spool, e *errs.Error) {
	if length := x.R.ContentLength; length > limits.LargeBatchBytesMax {
		return nil, errs.New(errs.MessageTooLarge, "the body has %d bytes; the limit is %d", length, limits.LargeBatchBytesMax)
	}
	st := x.Backend.Status()
	for _, n := range st.Nodes {
		// Leave half of the free space to the log and the store, which stop the node if the disk is full.
		if n.ID == st.ID && n.DiskFree > 0 && n.DiskFree/2 < x.s.spooled.Load()*limits.LargeBatchBytesMax {
			return nil, errs.New(errs.DiskFull, "this node's disk has no room for another large batch")
		}
	}
	if e := x.ReserveBytes(spoolMemory); e != nil {
		return nil, e
	}
	failed := func(err error) *errs.Error {
		return errs.New(errs.Overloaded, "cannot write the large batch to a temporary file").With(err)
	}
	f, err := os.CreateTemp(x.s.spool, "batch-*")
	if err != nil {
		return nil, failed(err)
	}
	defer func() {
		if e != nil {
			f.Close()
		}
	}()
	s := &spool{f: f, window: make([]byte, spoolWindow)}
	if err := os.Remove(f.Name()); err != nil {
		return nil, failed(err)
	}
	for piece, ended := prefix, false; ; {
		s.length += int64(len(piece))
		if s.length > limits.LargeBatchBytesMax {
			return nil, errs.New(errs.MessageTooLarge, "the body has more than %d bytes", limits.LargeBatchBytesMax)
		}
		if _, err := f.Write(piece); err != nil {
			return nil, failed(err)
		}
		if ended {
			break
		}
		x.SetReadDeadline(x.Start, s.length)
		n, err := x.R.Body.Read(s.window)
		ended = err == io.EOF
		if err != nil && !ended {
			return nil, request.BodyError(err)
		}
		piece = s.window[:n]
	}
	if x.R.ContentLength >= 0 && s.length != x.R.ContentLength {
		return nil, request.BodyError(io.ErrUnexpectedEOF)
	}
	return s, nil
}

// large reports whether a message of the batch must be stored in parts.
func (b *batch) large() bool { return b.longest > limits.MessageBytesMax }

// retryable reports whether a failed message may be sent again unchanged.
func retryable(e *errs.Error) bool {
	status := e.Code.Info().Status
	return status == 429 || status >= 500
}

// storeInSteps stores a batch in order, with as many commands as needed. If a step fails, its messages and all later ones fail; if it
// is the first step, the whole request fails. Earlier steps stay stored, so the client can resend the failed messages, or all of them
// with idempotency keys. A message that the topic rejects fails alone. It is found by halving the step, because the engine stores a
// command's messages atomically.
func (x *exchange) storeInSteps(b *batch, src source, require raft.Require) *errs.Error {
	var weakest raft.Reply
	most := len(b.messages)
	for at := 0; at < len(b.messages); at = len(b.ids) {
		n := 1
		var reply raft.Reply
		var e *errs.Error
		if b.extents[at].len() > limits.MessageBytesMax {
			u := upload{x: x, require: require, msg: b.messages[at], from: src.reader(b.extents[at]), length: b.extents[at].len()}
			u.msg.Body = nil
			e = u.store(nil)
			reply = u.reply
		} else {
			n = b.stepSize(at, most)
			reply, e = x.storeStep(b, src, at, at+n, require)
		}
		switch {
		case e == nil:
			most = min(2*most, len(b.messages))
			x.s.metrics.published(reply.Zones, int(reply.Published.Count))
			if at == 0 || reply.Zones <= weakest.Zones && reply.Durability <= weakest.Durability { // the levels of one gateway sort by name
				weakest = reply
			}
			e = b.record(&reply, n)
			if e == nil {
				continue
			}
			at = len(b.ids)
		case rejectedByTopic(e) && n > 1:
			most = n / 2
			continue
		case rejectedByTopic(e):
			b.fail(at, at+1, e)
			continue
		case at == 0:
			return e
		}
		b.fail(at, len(b.messages), e)
		break
	}
	if len(b.ids) > 0 {
		x.setDurability(weakest, 0)
	}
	return nil
}

// stepSize returns how many messages, starting at index at and no more than most, fit in one publish command.
func (b *batch) stepSize(at, most int) (n int) {
	for bytes := int64(0); at+n < len(b.messages) && n < most; n++ {
		length := b.extents[at+n].len()
		bytes += length
		if length > limits.MessageBytesMax || n > 0 && bytes > stepBytes {
			break
		}
	}
	return n
}

// storeStep stores b.messages[at:end] with one command.
func (x *exchange) storeStep(b *batch, src source, at, end int, require raft.Require) (raft.Reply, *errs.Error) {
	bytes := int64(0)
	for i := at; i < end; i++ {
		bytes += b.extents[i].len()
	}
	bodies := make([]byte, 0, bytes)
	for i := at; i < end; i++ {
		from := len(bodies)
		bodies = bodies[:from+int(b.extents[i].len())]
		if _, err := io.ReadFull(src.reader(b.extents[i]), bodies[from:]); err != nil {
			return raft.Reply{}, errs.New(errs.Internal, "cannot read the temporary file of a large batch").With(err)
		}
		b.messages[i].Body = bodies[from:len(bodies):len(bodies)]
	}
	publish := proto.Publish{Topic: x.Topic, Messages: b.messages[at:end]}
	reply, e := x.store(publish.AppendTo(make([]byte, 0, len(bodies)+(end-at)*64+len(x.Topic)+16)), require)
	for i := at; i < end; i++ {
		b.messages[i].Body = nil
	}
	return reply, e
}

// fail marks b.messages[from:to] as failed and removes them.
func (b *batch) fail(from, to int, e *errs.Error) {
	b.messages, b.extents = slices.Delete(b.messages, from, to), slices.Delete(b.extents, from, to)
	at := 0 // the index that the next message without a failure had in b.messages
	for i, failure := range b.failures {
		if failure != nil {
			continue
		}
		if from <= at && at < to {
			b.failures[i] = e
		}
		at++
	}
}
