package server

import (
	"context"
	"encoding/base64"
	"hash/crc32"
	"io"
	"net/http"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// largeMemory is what a large message takes from the memory budget: one part being read and one being sent.
const largeMemory = 2 * limits.PartBytes

// cleanupTimeout limits aborting an upload or ending unsent leases. If that fails, the upload or lease expires on its own.
const cleanupTimeout = 5 * time.Second

// sendLarge stores a message that is too large for one command. It proposes one part at a time, so memory use is independent of the
// size. prefix is the part of the body that was already read. The message is invisible until the commit, so an earlier failure has no
// effect.
func (x *exchange) sendLarge(msg proto.NewMessage, prefix []byte, require raft.Require) *errs.Error {
	u := upload{x: x, require: require, msg: msg, from: x.R.Body, length: x.R.ContentLength, client: true}
	e := u.run(prefix)
	x.SetWriteDeadline(0)
	if e == nil {
		x.warnOfCells(msg)
		x.writeSent(u.reply, make([]byte, 0, 128))
	}
	return e
}

type upload struct {
	x       *exchange
	require raft.Require
	msg     proto.NewMessage
	// from is the reader of the message body, and length is the body's size or -1 if unknown. client is set if that reader is the client's
	// connection, which must be closed unless the whole body is read.
	from   io.Reader
	length int64
	client bool

	id         uint64
	parts      uint32
	bytes      int64
	crc        uint32
	committing bool
	reply      raft.Reply
}

func (u *upload) run(prefix []byte) (e *errs.Error) {
	x := u.x
	if u.length > x.s.largeMax {
		e = errs.New(errs.MessageTooLarge, "the body has %d bytes; the limit is %d", u.length, x.s.largeMax)
	} else if u.length > 0 {
		e = x.meter(int(u.length))
	}
	if e == nil {
		e = x.ReserveBytes(largeMemory)
	}
	if e == nil {
		e = x.TakeSlot()
	}
	if e != nil {
		x.CloseConn = true
		return e
	}
	return u.store(prefix)
}

// store stores the message, and aborts the upload if that fails before the commit can have been applied.
func (u *upload) store(prefix []byte) *errs.Error {
	var key string
	for _, h := range u.msg.Headers {
		if h.Name == proto.HeaderKey || h.Name == proto.HeaderConcurrencyKey {
			key = h.Value
		}
	}
	plain := u.x.R
	defer func() { u.x.R = plain }()
	u.x.R = plain.WithContext(seal.WithUpload(plain.Context(), u.x.Topic, key))
	e := u.steps(prefix)
	if e != nil && u.id != 0 && !u.committing {
		u.x.cleanUp(&proto.UploadAbort{Upload: u.id}, raft.Majority, "cannot abort a failed upload; it will expire")
	}
	return e
}

func (u *upload) steps(prefix []byte) *errs.Error {
	x := u.x
	// Require the publish's durability already for the command that opens the upload, not only for its commit. If the idempotency key is a
	// duplicate, no other command follows, so this reply must have that durability. Also, a durability that cannot be reached then fails
	// before the client sends the body.
	reply, e := u.propose(&proto.UploadOpen{Topic: x.Topic, Key: u.msg.Key, Deployment: u.msg.Deployment}, u.require)
	if e != nil {
		x.CloseConn = x.CloseConn || u.client
		return u.notStored(e)
	}
	if reply.Published.Count == 1 {
		// The idempotency key is a duplicate: store nothing, but read the whole body before responding.
		u.reply = reply
		if !u.client {
			return nil
		}
		return u.discard()
	}
	u.id = reply.Upload
	if e := u.body(prefix); e != nil {
		x.CloseConn = x.CloseConn || u.client
		return e
	}
	if u.client && u.length < 0 {
		if e := x.meter(int(u.bytes)); e != nil {
			return e
		}
	}
	u.committing = true
	u.reply, e = u.propose(x.withHold(&proto.UploadCommit{Upload: u.id, Message: u.msg, Parts: u.parts, Bytes: u.bytes, CRC: u.crc}), u.require)
	if e != nil && e.Outcome() == errs.None {
		u.committing = false
	}
	return e
}

func (u *upload) propose(c proto.Command, require raft.Require) (raft.Reply, *errs.Error) {
	return u.x.store(c.AppendTo(nil), require)
}

// notStored converts an unknown outcome of an upload step before the commit into a retryable error, since the message is certainly not
// stored.
func (u *upload) notStored(e *errs.Error) *errs.Error {
	if e.Outcome() == errs.Unknown {
		return errs.New(errs.Overloaded, "the upload of the large message failed").With(e)
	}
	return e
}

// body reads the request body and proposes it to the cluster one part at a time.
func (u *upload) body(prefix []byte) *errs.Error {
	part := make([]byte, 0, limits.PartBytes)
	for ended := false; !ended; {
		n := min(len(prefix), limits.PartBytes-len(part))
		part, prefix = append(part, prefix[:n]...), prefix[n:]
		since := time.Now()
		u.pace(since, len(part))
		for len(part) < limits.PartBytes && !ended {
			n, err := u.from.Read(part[len(part):limits.PartBytes])
			part = part[:len(part)+n]
			if err == io.EOF {
				ended = true
			} else if err != nil && !u.client {
				return errs.New(errs.Internal, "cannot read the temporary file of a large batch").With(err)
			} else if err != nil {
				return request.BodyError(err)
			}
			// Set a new read deadline only while more of the body is due. A deadline that passed after the body's end would cancel the
			// request.
			if !ended {
				u.pace(since, len(part))
			}
		}
		if u.bytes+int64(len(part)) > u.x.s.largeMax {
			return errs.New(errs.MessageTooLarge, "the body has more than %d bytes", u.x.s.largeMax)
		}
		if ended && u.length >= 0 && u.bytes+int64(len(part)) != u.length {
			return request.BodyError(io.ErrUnexpectedEOF)
		}
		if len(part) == 0 {
			break
		}
		if _, e := u.propose(&proto.UploadPart{Upload: u.id, Number: u.parts, Data: part}, raft.Majority); e != nil {
			return u.notStored(e)
		}
		u.parts++
		u.bytes += int64(len(part))
		u.crc = crc32.Update(u.crc, castagnoli, part)
		part = part[:0]
	}
	return nil
}

// pace sets the read deadline from the minimum transfer rate. The clock restarts for each part, so time spent in the cluster does not
// count against the client, and a stalled client is dropped before its upload expires.
func (u *upload) pace(since time.Time, got int) {
	if u.client {
		u.x.SetReadDeadline(since, int64(got))
	}
}

func (u *upload) discard() *errs.Error {
	buf := request.GetBuffer(discardBuffer)
	defer request.PutBuffer(buf)
	for {
		u.pace(time.Now(), 0)
		n, err := u.x.R.Body.Read(buf.B[:cap(buf.B)])
		u.bytes += int64(n)
		if u.bytes > u.x.s.largeMax {
			u.x.CloseConn = true
			return errs.New(errs.MessageTooLarge, "the body has more than %d bytes", u.x.s.largeMax)
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			u.x.CloseConn = true
			return request.BodyError(err)
		}
	}
}

const discardBuffer = 32 << 10

// cleanUp applies a command that undoes part of a failed request, even if the client has disconnected. It only logs a failure.
func (x *exchange) cleanUp(c proto.Command, require raft.Require, failure string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(x.R.Context()), cleanupTimeout)
	defer cancel()
	reply, err := x.Backend.Propose(ctx, raft.Proposal{Command: c.AppendTo(nil), Require: require})
	if err == nil && reply.Code != errs.OK && reply.Code != errs.UploadNotFound {
		err = errs.Of(reply.Code)
	}
	if err != nil {
		x.Log.Debug(failure, "request_id", x.RequestID(), "error", err)
	}
}

// largeBody writes a large message's body to w one part at a time, and verifies its size and checksum.
func (m *messageWriter) largeBody(w io.Writer, d *proto.Delivery) error {
	if m.x.Cluster == nil {
		return errs.New(errs.Unsupported, "this backend cannot read large messages")
	}
	crc, bytes := uint32(0), int64(0)
	for number := range d.Large.Parts {
		ctx, cancel := m.x.CommandContext()
		part, err := m.x.Cluster.LoadPart(ctx, d, number)
		cancel()
		if err != nil {
			m.partsMissing = number == 0 && errs.CodeOf(err) == errs.RequestTimeout
			return err
		}
		m.x.SetWriteDeadline(int64(len(part)))
		crc = crc32.Update(crc, castagnoli, part)
		bytes += int64(len(part))
		if _, err := w.Write(part); err != nil {
			return err
		}
	}
	if crc != d.Large.CRC || bytes != d.Large.Bytes {
		return errs.New(errs.Internal, "the stored large message does not match its checksum")
	}
	return nil
}

// writeLarge writes a large message whose headers are in the buffer. On an error it aborts the connection, so that the client cannot
// mistake a partial body for a complete one.
func (m *messageWriter) writeLarge(d *proto.Delivery) error {
	if err := m.flush(true); err != nil {
		return err
	}
	m.sent = true
	// Flush the earlier messages now, so that they are neither delayed by loading the parts nor lost if that fails.
	err := http.NewResponseController(m.x.W).Flush()
	if err != nil {
		return err
	}
	if m.f.base64() {
		enc := base64.NewEncoder(base64.StdEncoding, m.x.W)
		if err = m.largeBody(enc, d); err == nil {
			err = enc.Close()
		}
		m.buf.B = append(m.buf.B, '"', '}', '\n')
	} else {
		out := m.out // a copy, which keeps m off the heap
		err = m.largeBody(&out, d)
		m.out = out
	}
	if err != nil {
		if m.x.R.Context().Err() == nil {
			m.x.Log.Warn("the response with a large message was cut off", "request_id", m.x.RequestID(), "error", err)
		}
		m.x.Aborted = true
		return err
	}
	return http.NewResponseController(m.x.W).Flush()
}
