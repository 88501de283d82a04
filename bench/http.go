package bench

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// HTTPDriver drives a cluster over the queue protocol, one connection per publisher and consumer.
type HTTPDriver struct {
	// Addrs are the nodes' HTTP addresses. Publisher i starts at address i, and moves to the next after a failure.
	Addrs []string
	// Workload is the workload to build requests for.
	Workload Workload
	// Multipart sends batches as multipart/mixed instead of the compact framing.
	Multipart bool
	// Timeout bounds a request (default 30 s).
	Timeout time.Duration
	// Token is sent as a bearer token if not empty.
	Token string
	// TLS, if set, is the configuration of the connections.
	TLS *tls.Config

	requests *requests
}

// Prepare builds the requests that publishers send. Call it once, before using the driver.
func (d *HTTPDriver) Prepare() error {
	if len(d.Addrs) == 0 {
		return errors.New("no server address")
	}
	d.Timeout = cmp.Or(d.Timeout, 30*time.Second)
	if d.Workload.Publishers > 0 {
		d.requests = prepare(d.Workload, d.request)
	}
	return nil
}

func (d *HTTPDriver) request(topic string, bodies [][]byte) request {
	w := d.Workload
	path, contentType := "/api/v3/topic/"+topic, wire.MediaOctets
	var body []byte
	retention := strconv.FormatInt(int64(w.Retention/time.Second), 10)
	var inHead string // additional header lines for the HTTP request
	var frameHead []byte
	if w.Keyed {
		frameHead = []byte(wire.HeaderIdempotencyKey + ": " + keyPlaceholder + "\n")
	}
	switch {
	case w.Batch == 1:
		body = bodies[0]
	case d.Multipart:
		const boundary = "vqs-tercet-bench-5d1f9be07c3a"
		path, contentType = path+"/batch", wire.MediaMultipart+"; boundary="+boundary
		var b bytes.Buffer
		for _, one := range bodies {
			fmt.Fprintf(&b, "--%s\r\ncontent-type: %s\r\n%s\r\n", boundary, wire.MediaOctets, bytes.ReplaceAll(frameHead, []byte("\n"), []byte("\r\n")))
			b.Write(one)
			b.WriteString("\r\n")
		}
		fmt.Fprintf(&b, "--%s--\r\n", boundary)
		body = b.Bytes()
	default:
		path, contentType = path+"/batch", wire.MediaBatch
		inHead = "Accept: " + wire.MediaBatch + "\r\n"
		for _, one := range bodies {
			body = wire.AppendFrame(body, frameHead, one)
		}
	}
	var head strings.Builder
	fmt.Fprintf(&head, "POST %s HTTP/1.1\r\nHost: %s\r\nContent-Type: %s\r\nContent-Length: %d\r\n%s: %s\r\n%s%s",
		path, d.host(), contentType, len(body), wire.HeaderRetention, retention, inHead, d.authorization())
	if w.AllZones {
		head.WriteString(wire.HeaderDurability + ": all\r\n")
	}
	if w.Keyed && w.Batch == 1 {
		// Each send writes a new idempotency key into request.body. Here the key is in a header, so put the headers into request.body
		// too.
		fmt.Fprintf(&head, "%s: %s\r\n\r\n%s", wire.HeaderIdempotencyKey, keyPlaceholder, body)
		return request{body: []byte(head.String())}
	}
	head.WriteString("\r\n")
	return request{head: []byte(head.String()), body: body}
}

// host returns the Host header, which all requests share. Every node accepts localhost, but one https address may be a load
// balancer that routes by its name.
func (d *HTTPDriver) host() string {
	if d.TLS != nil && len(d.Addrs) == 1 {
		return d.Addrs[0]
	}
	return "localhost"
}

func (d *HTTPDriver) conn(i int) *conn {
	c := newConn(d.Addrs, i, d.Timeout)
	c.secure = d.TLS
	return c
}

func (d *HTTPDriver) authorization() string {
	if d.Token == "" {
		return ""
	}
	return "Authorization: Bearer " + d.Token + "\r\n"
}

// Publisher implements Driver.
func (d *HTTPDriver) Publisher(i int) (Publisher, error) {
	return &httpPublisher{conn: d.conn(i), feed: d.requests.feed(i)}, nil
}

type httpPublisher struct {
	*conn
	*feed
}

// Publish implements Publisher.
func (p *httpPublisher) Publish(ctx context.Context, due time.Time) (Ack, error) {
	req := p.take(due)
	a, err := p.do(ctx, req.head, req.body)
	if err != nil {
		return Ack{Stamp: p.stamp}, err
	}
	if a.status != http.StatusCreated && a.status != http.StatusOK {
		if a.status == http.StatusServiceUnavailable || a.status == http.StatusTooManyRequests {
			p.nextAddr() // try the next node
		}
		return Ack{Stamp: p.stamp}, a.failure()
	}
	return p.ack(req, a.zones), nil
}

// receiveWait is how long a receive waits for its first message.
const receiveWait = 2 * time.Second

// Consumer implements Driver.
func (d *HTTPDriver) Consumer(i int, found func(body []byte)) (Consumer, error) {
	w := d.Workload
	topic, name := w.Consumes(i)
	group := "/api/v3/topic/" + topic + "/consumer/" + name
	return &httpConsumer{
		conn: d.conn(i), found: found,
		receive: fmt.Appendf(nil,
			"POST %s HTTP/1.1\r\nHost: %s\r\nContent-Length: 0\r\nAccept: %s\r\n%s: %d\r\n%s: %d\r\n%s\r\n",
			group, d.host(), wire.MediaBatch, wire.HeaderMaxMessages, min(w.ReceiveMax, limits.ReceiveBatchMax), wire.HeaderWait, int(receiveWait/time.Second), d.authorization()),
		settler: settler{
			conn: d.conn(i),
			head: "POST " + group + "/acknowledge HTTP/1.1\r\nHost: " + d.host() + "\r\nContent-Type: " + wire.MediaJSON + "\r\n" + d.authorization() + "Content-Length: ",
		},
	}, nil
}

type httpConsumer struct {
	*conn
	found    func(body []byte)
	receive  []byte
	receipts [][]byte
	settler  settler
}

// Receive implements Consumer.
func (c *httpConsumer) Receive(ctx context.Context) (int, error) {
	c.receipts = c.receipts[:0]
	a, err := c.do(ctx, c.receive, nil)
	switch {
	case err != nil:
		return 0, err
	case a.status == http.StatusNoContent:
		return 0, nil
	case a.status != http.StatusOK:
		return 0, a.failure()
	}
	for rest := a.body; len(rest) > 0; {
		var head, body []byte
		if head, body, rest, err = wire.NextFrame(rest); err != nil {
			return 0, errs.Of(errs.Internal).With(err)
		}
		receipt := headLine(head, wire.HeaderReceipt)
		if receipt == nil {
			return 0, errs.New(errs.Internal, "a message without a receipt: %.100q", head)
		}
		c.receipts = append(c.receipts, bytes.Clone(receipt))
		if c.found != nil {
			c.found(body)
		}
	}
	return len(c.receipts), nil
}

// headLine returns the value of the named header in a message's header block, or nil.
func headLine(head []byte, name string) []byte {
	for line := range bytes.SplitSeq(head, []byte("\n")) {
		if key, value, ok := bytes.Cut(line, []byte(": ")); ok && string(key) == name {
			return value
		}
	}
	return nil
}

// Settle implements Consumer.
func (c *httpConsumer) Settle(ctx context.Context) (int, error) {
	return c.settler.settle(ctx, c.conn, c.receipts)
}

// Overlap implements Overlapper.
func (c *httpConsumer) Overlap() func(ctx context.Context) (int, error) {
	receipts := c.receipts
	c.receipts = nil
	return func(ctx context.Context) (int, error) { return c.settler.settle(ctx, c.settler.conn, receipts) }
}

// Close implements Consumer.
func (c *httpConsumer) Close() error { return errors.Join(c.conn.Close(), c.settler.conn.Close()) }

// settler sends acknowledgements.
type settler struct {
	conn *conn  // a second connection for Overlap, so that the next receive need not wait
	head string // the HTTP request line and headers, up to the value of Content-Length
	body []byte
}

func (s *settler) settle(ctx context.Context, on *conn, receipts [][]byte) (int, error) {
	s.body = append(s.body[:0], `{"receiptHandles":[`...)
	for i, receipt := range receipts {
		if i > 0 {
			s.body = append(s.body, ',')
		}
		s.body = append(append(append(s.body, '"'), receipt...), '"')
	}
	s.body = append(s.body, "]}"...)
	a, err := on.do(ctx, fmt.Appendf(nil, "%s%d\r\n\r\n", s.head, len(s.body)), s.body)
	switch {
	case err != nil:
		return 0, err
	case a.status != http.StatusOK:
		return 0, a.failure()
	}
	var out wire.Settled
	if err := json.Unmarshal(a.body, &out); err != nil {
		return 0, errs.Of(errs.Internal).With(err)
	}
	if len(out.Failed) > 0 {
		return out.Succeeded, errs.New(errs.Internal, "%d acknowledgements were refused, the first with %s", len(out.Failed), out.Failed[0].Code)
	}
	return out.Succeeded, nil
}
