package bench

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"net"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// RESPDriver drives Valkey or Redis streams with XADD (one field), XREADGROUP and XACK, on one connection per publisher and consumer. A
// batch is sent as pipelined commands in one write.
type RESPDriver struct {
	// Addrs are the servers' addresses. Publisher i starts at address i, and moves to the next after a failure.
	Addrs []string
	// Workload is the workload to build commands for. Its Retention is ignored, because XADD cannot set one.
	Workload Workload
	// WaitReplicas adds a WAIT for this many replicas to each write, which fails if fewer confirm. Use 0 for servers that reply only once
	// all zones have the write.
	WaitReplicas int
	// Timeout bounds a request (default 30 s).
	Timeout time.Duration
	// Login says how to connect.
	Login Login

	// starts, if set, lists the indexes in Addrs at which clients begin.
	starts   []int
	requests *requests
}

// Prepare builds the commands that publishers send. Call it once, before using the driver.
func (d *RESPDriver) Prepare() error { return d.prepareWith(d.command) }

func (d *RESPDriver) prepareWith(encode func(key string, bodies [][]byte) request) error {
	if len(d.Addrs) == 0 {
		return errors.New("no server address")
	}
	if d.Workload.AllZones {
		return errors.New("the Valkey protocol cannot set the durability of a single request")
	}
	d.Timeout = cmp.Or(d.Timeout, 30*time.Second)
	if d.Workload.Publishers > 0 {
		d.requests = prepare(d.Workload, encode)
	}
	return nil
}

// respField is the name of the field that holds the body.
const respField = "body"

func (d *RESPDriver) command(topic string, bodies [][]byte) request {
	var b []byte
	for _, body := range bodies {
		b = appendCommand(b, "XADD", topic, "*", respField, string(body))
	}
	return request{body: d.appendWait(b)}
}

// appendCommand appends a command in RESP.
func appendCommand(b []byte, args ...string) []byte {
	b = append(strconv.AppendInt(append(b, '*'), int64(len(args)), 10), "\r\n"...)
	for _, a := range args {
		b = appendBulk(b, []byte(a))
	}
	return b
}

func appendBulk(b, data []byte) []byte {
	b = append(strconv.AppendInt(append(b, '$'), int64(len(data)), 10), "\r\n"...)
	return append(append(b, data...), "\r\n"...)
}

func (d *RESPDriver) appendWait(b []byte) []byte {
	if d.WaitReplicas == 0 {
		return b
	}
	return appendCommand(b, "WAIT", strconv.Itoa(d.WaitReplicas), strconv.FormatInt(d.Timeout.Milliseconds(), 10))
}

// Publisher implements Driver.
func (d *RESPDriver) Publisher(i int) (Publisher, error) {
	return &respPublisher{respConn: newRESPConn(d, i), feed: d.requests.feed(i)}, nil
}

// respConn is a RESP connection with one request in flight at a time.
type respConn struct {
	socket
	d       *RESPDriver
	scratch []byte
}

func newRESPConn(d *RESPDriver, i int) *respConn {
	if len(d.starts) > 0 {
		i = d.starts[i%len(d.starts)]
	}
	c := &respConn{socket: newSocket(d.Addrs, i, d.Timeout, 64<<10), d: d}
	c.secure, c.greet, c.locator = d.Login.TLS, c.logIn, d.Login.Locator
	return c
}

// Close closes the connection.
func (c *respConn) Close() error {
	_ = c.socket.Close() // ignore the error: a failed pipeline has closed the connection already
	return nil
}

// do sends commands and passes the given number of replies to readReplies. An error reply leaves the connection open,
// unless it says that another server may do better. The commands share one key, so if the first is MOVED, none has run,
// and all are sent again.
func (c *respConn) do(ctx context.Context, commands []byte, replies int, each func(i int, v respValue) error) error {
	for redirects := 0; ; redirects++ {
		if err := c.beginRequest(ctx); err != nil {
			return err
		}
		refused, atFirst, err := c.exchange(commands, replies, each)
		if err != nil {
			c.nextAddr()
			return errs.Of(errs.OutcomeUnknown).With(err)
		}
		if refused == nil {
			return nil
		}
		moved, ok := errors.AsType[*movedError](refused)
		if ok {
			c.moveTo(addressFrom(c.addr, moved.host, moved.port))
		} else if errs.CodeOf(refused) == errs.NotLeader {
			c.nextAddr()
		}
		if !ok || !atFirst || redirects == redirectsMax {
			return refused
		}
	}
}

// exchange writes commands and calls readReplies. atFirst is set if refused is the first reply.
func (c *respConn) exchange(commands []byte, replies int, each func(i int, v respValue) error) (refused error, atFirst bool, err error) {
	if _, err := c.c.Write(commands); err != nil {
		return nil, false, err
	}
	kind, err := c.r.Peek(1)
	if err != nil {
		return nil, false, err
	}
	atFirst = kind[0] == '-'
	refused, err = readReplies(c.r, &c.scratch, replies, each)
	return refused, atFirst, err
}

// readReplies reads n replies and calls the function each, unless nil, with those that are not errors. A reply's bytes are valid until
// the next is read. refused is the first error reply or error of each, and err is a failure of the connection.
func readReplies(r *bufio.Reader, scratch *[]byte, n int, each func(i int, v respValue) error) (refused, err error) {
	for i := range n {
		v, err := readRESP(r, scratch)
		if err != nil {
			return nil, err
		}
		if err = v.failure(); err == nil && each != nil {
			err = each(i, v)
		}
		refused = cmp.Or(refused, err)
	}
	return refused, nil
}

// replyChecker checks the replies to one publish request.
type replyChecker struct {
	d *RESPDriver
	// replicas is WAIT's reply.
	replicas int64
}

// reply checks one reply to XADD or WAIT.
func (j *replyChecker) reply(_ int, v respValue) error {
	if v.kind == ':' {
		j.replicas = v.n
		if j.replicas < int64(j.d.WaitReplicas) {
			return errs.New(errs.OutcomeUnknown, "WAIT confirmed %d of %d replicas", j.replicas, j.d.WaitReplicas)
		}
		return nil
	}
	if v.kind != '$' || v.null {
		return errs.New(errs.Internal, "unexpected XADD reply of type %q", v.kind)
	}
	return nil
}

// zones returns how many servers are known to hold the write, or -1 without WAIT.
func (j *replyChecker) zones() int {
	if j.d.WaitReplicas == 0 {
		return -1
	}
	return 1 + int(j.replicas)
}

// replies returns the number of replies to expect for a publish request: one per XADD, and one for WAIT if it is used.
func (d *RESPDriver) replies(r request) int {
	if d.WaitReplicas > 0 {
		return r.messages + 1
	}
	return r.messages
}

type respPublisher struct {
	*respConn
	*feed
	line *respPipeline // the pipeline, created by the first Send
}

// Publish implements Publisher.
func (p *respPublisher) Publish(ctx context.Context, due time.Time) (Ack, error) {
	req := p.take(due)
	j := replyChecker{d: p.d}
	if err := p.do(ctx, req.body, p.d.replies(req), j.reply); err != nil {
		return Ack{Stamp: p.stamp}, err
	}
	return p.ack(req, j.zones()), nil
}

// Send implements Pipeline.
func (p *respPublisher) Send(ctx context.Context, due time.Time, done func(Ack, error)) error {
	if p.line == nil || p.line.broken() {
		if p.line != nil {
			p.line.close()
			p.line = nil
			p.nextAddr()
		}
		if err := p.connect(ctx); err != nil {
			return err
		}
		p.line = newRESPPipeline(p.d, p.c, p.r)
	}
	req := p.take(due)
	if len(req.marks) > 0 {
		req.body = bytes.Clone(req.body) // copy the body: it is written asynchronously, and its buffer is reused
	}
	return p.line.send(ctx, sent{req, p.ack(req, 0), done})
}

// Close implements Publisher.
func (p *respPublisher) Close() error {
	err := p.respConn.Close()
	if p.line != nil {
		p.line.close()
	}
	return err
}

type sent struct {
	request
	ack  Ack
	done func(Ack, error)
}

// respPipeline is a pipelined connection: requests are written without waiting, and replies are read in order.
type respPipeline struct {
	d     *RESPDriver
	c     net.Conn
	queue chan sent
	// inFlight holds the requests that await a reply.
	inFlight chan sent
	failed   chan struct{} // closed when the connection broke
	stop     chan struct{}
	ended    chan struct{}
}

// pipelineDepth is the capacity of a pipeline's queues of unsent and unanswered requests. In practice Workload.Window limits them
// first.
const pipelineDepth = 1024

func newRESPPipeline(d *RESPDriver, c net.Conn, r *bufio.Reader) *respPipeline {
	l := &respPipeline{
		d: d, c: c, queue: make(chan sent, pipelineDepth), inFlight: make(chan sent, pipelineDepth),
		failed: make(chan struct{}), stop: make(chan struct{}), ended: make(chan struct{}),
	}
	_ = c.SetDeadline(time.Time{}) // no per-request timeout; the run's end closes the connection
	go l.write()
	go l.read(r)
	return l
}

func (l *respPipeline) broken() bool {
	select {
	case <-l.failed:
		return true
	default:
		return false
	}
}

func (l *respPipeline) send(ctx context.Context, s sent) error {
	select {
	case l.queue <- s:
		return nil
	case <-l.failed:
		return errs.Of(errs.NotLeader).With(errors.New("the connection is broken"))
	case <-ctx.Done():
		return ctx.Err()
	}
}

// write writes the queued requests, batching those that arrive together into one system call.
func (l *respPipeline) write() {
	defer close(l.inFlight)
	w := bufio.NewWriterSize(l.c, 64<<10)
	for {
		var s sent
		select {
		case s = <-l.queue:
		case <-l.stop:
			return
		}
		for more := true; more; {
			l.inFlight <- s // the reading goroutine drains this channel until the pipeline is closed
			if _, err := w.Write(s.body); err != nil {
				_ = l.c.Close() // the reading goroutine then reports the failure
			}
			select {
			case s = <-l.queue:
			default:
				more = false
			}
		}
		if err := w.Flush(); err != nil {
			_ = l.c.Close() // the reading goroutine then reports the failure
		}
	}
}

// read reads the replies and calls each request's done, until the pipeline is closed.
func (l *respPipeline) read(r *bufio.Reader) {
	defer close(l.ended)
	var scratch []byte
	var broken error
	for s := range l.inFlight {
		j := replyChecker{d: l.d}
		var refused, err error
		if broken == nil {
			refused, err = readReplies(r, &scratch, l.d.replies(s.request), j.reply)
		}
		if _, moved := errors.AsType[*movedError](refused); moved {
			err = refused // the next connection asks the Locator
		}
		if err != nil {
			broken = errs.Of(errs.OutcomeUnknown).With(err)
			close(l.failed)
			_ = l.c.Close() // close the connection to unblock the writing goroutine
		}
		switch {
		case broken != nil:
			s.done(Ack{}, broken)
		case refused != nil:
			s.done(Ack{}, refused)
		default:
			s.ack.Zones = j.zones()
			s.done(s.ack, nil)
		}
	}
}

// close ends the pipeline. It fails the outstanding requests, calling their done before it returns.
func (l *respPipeline) close() {
	_ = l.c.Close() // unblock the reader and the writer
	close(l.stop)
	<-l.ended
	for {
		select {
		case s := <-l.queue:
			s.done(Ack{}, errs.Of(errs.NotLeader))
		default:
			return
		}
	}
}

// Consumer implements Driver. Its first Receive creates the group, at the start of the stream.
func (d *RESPDriver) Consumer(i int, found func(body []byte)) (Consumer, error) {
	topic, group := d.Workload.Consumes(i)
	return &respConsumer{
		respConn: newRESPConn(d, i), acks: newRESPConn(d, i), topic: topic, group: group, found: found,
		create: appendCommand(nil, "XGROUP", "CREATE", topic, group, "0", "MKSTREAM"),
		read: appendCommand(nil, "XREADGROUP", "GROUP", group, "c"+strconv.Itoa(i), "COUNT", strconv.Itoa(d.Workload.ReceiveMax),
			"BLOCK", strconv.FormatInt(receiveWait.Milliseconds(), 10), "STREAMS", topic, ">"),
	}, nil
}

type respConsumer struct {
	*respConn
	// acks is a second connection for Overlap, so that acknowledgements do not wait behind a blocking read.
	acks         *respConn
	topic, group string
	found        func(body []byte)
	create, read []byte
	created      bool
	ids          []string
}

// Receive implements Consumer.
func (c *respConsumer) Receive(ctx context.Context) (int, error) {
	c.ids = c.ids[:0]
	if !c.created {
		err := c.do(ctx, c.create, 1, nil)
		if err != nil && !strings.Contains(err.Error(), "BUSYGROUP") {
			return 0, err
		}
		c.created = true
	}
	err := c.do(ctx, c.read, 1, func(_ int, v respValue) error {
		for _, stream := range v.items { // the XREADGROUP reply has one item, a pair of the stream's name and its entries
			if len(stream.items) != 2 {
				return errs.New(errs.Internal, "XREADGROUP returned a stream with %d elements, want 2", len(stream.items))
			}
			for _, entry := range stream.items[1].items {
				if len(entry.items) != 2 {
					return errs.New(errs.Internal, "XREADGROUP returned an entry with %d elements, want 2", len(entry.items))
				}
				c.ids = append(c.ids, string(entry.items[0].data))
				if fields := entry.items[1].items; c.found != nil && len(fields) == 2 {
					c.found(fields[1].data)
				}
			}
		}
		return nil
	})
	return len(c.ids), err
}

// Settle implements Consumer.
func (c *respConsumer) Settle(ctx context.Context) (int, error) {
	return c.settle(ctx, c.respConn, c.ids)
}

// Overlap implements Overlapper.
func (c *respConsumer) Overlap() func(ctx context.Context) (int, error) {
	ids := c.ids
	c.ids = nil
	return func(ctx context.Context) (int, error) { return c.settle(ctx, c.acks, ids) }
}

// Close implements Consumer.
func (c *respConsumer) Close() error { return errors.Join(c.respConn.Close(), c.acks.Close()) }

func (c *respConsumer) settle(ctx context.Context, conn *respConn, ids []string) (int, error) {
	commands := c.d.appendWait(appendCommand(nil, append([]string{"XACK", c.topic, c.group}, ids...)...))
	replies := 1
	if c.d.WaitReplicas > 0 {
		replies = 2
	}
	done := 0
	err := conn.do(ctx, commands, replies, func(i int, v respValue) error {
		switch {
		case v.kind != ':':
			return errs.New(errs.Internal, "unexpected XACK reply of type %q", v.kind)
		case i == 0:
			done = int(v.n)
		case v.n < int64(c.d.WaitReplicas):
			return errs.New(errs.OutcomeUnknown, "WAIT confirmed %d of %d replicas", v.n, c.d.WaitReplicas)
		}
		return nil
	})
	return done, err
}
