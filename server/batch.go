package server

import (
	"cmp"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// batch is the state of one batch request. It is pooled, so the only allocations per message are header strings.
type batch struct {
	messages []proto.NewMessage
	// extents locates each message's body in the request body.
	extents []extent
	// ids holds the IDs of the messages stored so far.
	ids []proto.MessageID
	// bodyMax limits each message's body; 0 means limits.MessageBytesMax. longest is the size of the largest accepted body.
	bodyMax, longest int64
	// failures has one entry per message of the request: its error, or nil if the message is in messages.
	failures []*errs.Error

	// bulk is set if the batch may have limits.BulkMessagesMax messages, unless it is spooled.
	bulk bool

	regional *regional
	exchange *exchange
	unknown  *unknownHeaders
	dropped  headerSet
	base     messageHead // defaults for every message of the batch, from the request's headers
	server   *Server
	// head is the previous message's raw header block, and parsed and err are the result of parsing it. Producers usually repeat the
	// same headers, which are then parsed once.
	head   []byte
	parsed messageHead
	err    *errs.Error
	// priorityErr is the result of the check for the first message with a priority, once priorityChecked is set.
	priorityChecked bool
	priorityErr     *errs.Error
}

var bulkMessagesMax = []string{strconv.Itoa(limits.BulkMessagesMax)}

var batches = sync.Pool{New: func() any { return new(batch) }}

func (b *batch) reset() {
	clear(b.messages)
	clear(b.failures)
	*b = batch{messages: b.messages[:0], extents: b.extents[:0], ids: b.ids[:0], failures: b.failures[:0]}
}

// sendBatch handles POST /api/v3/topic/{topic}/batch. Each message succeeds or fails on its own. A batch that fits
// one log entry is stored atomically, unless the topic rejects some of its messages. A malformed or truncated body stores nothing.
func (x *exchange) sendBatch() *errs.Error {
	h := x.R.Header
	require, e := parseDurability(h)
	if e != nil {
		return e
	}
	boundary, e := batchBoundary(h)
	if e == nil {
		e = x.DecodeBody()
	}
	if e != nil {
		return e
	}
	b := batches.Get().(*batch)
	defer func() { b.reset(); batches.Put(b) }()
	b.server, b.exchange = x.s, x
	if e := b.defaults(h); e != nil {
		return e
	}
	b.bodyMax, b.dropped, b.regional, b.unknown = x.s.batchBodyMax, x.s.dropped, x.regional, &x.s.unknown
	b.bulk = boundary == "" && x.Cluster != nil && x.regional == nil
	if x.s.spool != "" && x.R.ContentLength > limits.BatchBytesMax {
		return x.sendSpooled(b, nil, boundary, require)
	}
	// Take a buffer from the pool of large ones, but do not size it by Content-Length: the client may never send that much.
	buf := request.GetBuffer(request.SmallBuffer + 1)
	defer request.PutBuffer(buf)
	buf.B, e = x.ReadRaw(buf.B, limits.BatchBytesMax)
	if e != nil && e.Code == errs.MessageTooLarge && x.s.spool != "" {
		// A body without Content-Length turned out too large for memory. Keep the connection, and spool the bytes read so far and the rest
		// to disk.
		x.CloseConn = false
		return x.sendSpooled(b, buf.B, boundary, require)
	}
	if e == nil {
		e = b.parse(memory(buf.B), boundary)
	}
	if e == nil {
		e = x.meter(len(buf.B))
	}
	if e != nil {
		return e
	}
	switch {
	case b.large():
		if e := x.TakeSlot(); e != nil {
			return e
		}
		if e := x.storeInSteps(b, memory(buf.B), require); e != nil {
			return e
		}
	case len(b.messages) > 0:
		publish := proto.Publish{Topic: x.Topic, Messages: b.messages}
		command := publish.AppendTo(make([]byte, 0, len(buf.B)+len(b.messages)*64+len(x.Topic)+16))
		if len(command) > limits.EntryBytesMax-proto.EntryOverhead-64 {
			return errs.New(errs.MessageTooLarge, "the batch has %d bytes once encoded; the limit is %d", len(command), limits.EntryBytesMax)
		}
		reply, e := x.publish(command, require)
		if e != nil && rejectedByTopic(e) {
			e = x.storeInSteps(b, memory(buf.B), require)
		} else if e == nil {
			x.recordPublish(reply, 0)
			_ = b.record(&reply, len(b.messages)) // the response reports each failure
		}
		if e != nil {
			return e
		}
	}
	// The response reuses the buffer of the request body.
	return x.writeBatch(b, buf)
}

// record takes the results of the next n messages from a reply, and returns the last failure among them that is not the topic's
// rejection. Only a batch that was split between cells has failures.
func (b *batch) record(reply *raft.Reply, n int) (last *errs.Error) {
	for i := range n {
		if len(reply.Codes) == 0 || reply.Codes[i] == errs.OK {
			b.ids = append(b.ids, reply.Published.ID(i))
			continue
		}
		e := publishError(errs.Of(reply.Codes[i]))
		b.fail(len(b.ids), len(b.ids)+1, e)
		if !rejectedByTopic(e) {
			last = e
		}
	}
	return last
}

// rejectedByTopic reports whether an error means that the topic's settings forbid one of the messages, so a retry would fail too.
func rejectedByTopic(e *errs.Error) bool {
	return e.Code == errs.MessageTooLarge || e.Code == errs.InvalidHeader
}

func (x *exchange) writeBatch(b *batch, buf *request.Buffer) *errs.Error {
	if b.regional.deferring() {
		b.finishDeferred()
	}
	x.warnOfCells(b.messages[:len(b.ids)]...)
	head := x.W.Header()
	head[wire.HeaderRequestID] = []string{x.RequestID()}
	if b.bulk {
		head[wire.HeaderBatchMax] = bulkMessagesMax
	}
	sealer, e := x.Sealer()
	if e != nil {
		return e
	}
	if parseAccept(x.R.Header["Accept"]).batch {
		head["Content-Type"] = batchType
		if positions := b.duplicates(); positions != "" {
			head[wire.HeaderDuplicates] = []string{positions}
		}
		buf.B = b.appendFrames(buf.B[:0], sealer)
	} else {
		head["Content-Type"] = request.JSONType
		buf.B = b.appendJSON(buf.B[:0], sealer)
	}
	head["Content-Length"] = []string{strconv.Itoa(len(buf.B))}
	x.W.WriteHeader(http.StatusOK)
	x.W.Write(buf.B)
	return nil
}

func (b *batch) appendJSON(dst []byte, sealer *proto.Sealer) []byte {
	dst = append(dst, `{"results":[`...)
	sent := 0
	for i, e := range b.failures {
		if i > 0 {
			dst = append(dst, ',')
		}
		if e == nil && b.regional.deferring() {
			dst = append(dst, `{"status":"deferred","messageId":null}`...)
			continue
		}
		if e == nil {
			dst = append(dst, `{"status":"sent","messageId":"`...)
			dst = sealer.AppendMessageID(dst, b.ids[sent])
			dst = appendSentEnd(dst, b.ids[sent])
			sent++
			continue
		}
		dst = append(dst, `{"status":"failed","statusCode":`...)
		dst = strconv.AppendInt(dst, int64(request.Status(e, true)), 10)
		dst = append(dst, `,"code":"`...)
		dst = append(dst, e.Code.String()...)
		dst = append(dst, `","error":`...)
		dst = request.AppendJSON(dst, e.Text())
		dst = append(dst, `,"hint":`...)
		dst = request.AppendJSON(dst, cmp.Or(e.Hint, e.Code.Info().Hint))
		dst = append(dst, `,"retryable":`...)
		dst = strconv.AppendBool(dst, retryable(e))
		dst = append(dst, '}')
	}
	return append(dst, ']', '}')
}

// duplicates returns the value of wire.HeaderDuplicates. A frame cannot say it, because a head means a failure.
func (b *batch) duplicates() string {
	var positions []string
	ids := b.ids
	for i, e := range b.failures {
		if e != nil || b.regional.deferring() {
			continue
		}
		if ids[0].Kind == proto.KindDuplicate {
			positions = append(positions, strconv.Itoa(i))
		}
		ids = ids[1:]
	}
	return strings.Join(positions, ",")
}

// appendFrames appends the results in the compact framing, one frame per message. A stored message has an empty head and its ID as the
// body. A failed one has its status and code in the head and the error text as the body. A message stored on behalf of an unavailable
// region has an empty frame.
func (b *batch) appendFrames(dst []byte, sealer *proto.Sealer) []byte {
	sent := 0
	var head []byte
	id := make([]byte, 0, 64)
	for _, e := range b.failures {
		if e == nil && b.regional.deferring() {
			dst = wire.AppendFrame(dst, nil, nil)
			continue
		}
		if e == nil {
			id = sealer.AppendMessageID(id[:0], b.ids[sent])
			dst = wire.AppendFrame(dst, nil, id)
			sent++
			continue
		}
		head = append(head[:0], "status: "...)
		head = strconv.AppendInt(head, int64(request.Status(e, true)), 10)
		head = append(head, "\ncode: "...)
		head = append(head, e.Code.String()...)
		head = append(head, '\n')
		dst = wire.AppendFrame(dst, head, []byte(e.Text()))
	}
	return dst
}
