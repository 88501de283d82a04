package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// Message is one message to be sent. The zero value of a field means the server's default.
type Message struct {
	ContentType string
	Body        []byte
	Retention   time.Duration // whole seconds
	Delay       time.Duration // whole seconds
	// Key is an idempotency key. With one, a send whose outcome is unknown is tried again.
	Key string
	// Fresh says that Key comes from cellhttp.GenerateKey, and has never been sent.
	Fresh      bool
	Deployment string
	// DebounceKey makes a delayed message replace the waiting one with that key. DebounceMaxWait is in whole seconds.
	DebounceKey     string
	DebounceMaxWait time.Duration
	// Header holds application headers, which consumers are given.
	Header http.Header

	// since is the start of its deadline, if a shared batch has begun that.
	since *time.Time
	// Priority is from 1 to 5, or 0 for none.
	Priority int
}

// Stored says where a publish is.
type Stored struct {
	// Zones is the number of zones that held it when it was acknowledged.
	Zones    int
	Position uint64
	Term     uint64
	// Repeated reports that an earlier attempt at the same request may have stored it already. With an idempotency
	// key it is stored once nevertheless.
	Repeated bool
	// Duplicate reports that the message of a Send was not stored, as in SentMessage.
	Duplicate bool
	// Warning is the server's text about a message that was stored but will not be delivered, or may not be debounced.
	Warning string
}

// Durability is what a publish asks for.
type Durability string

// The durabilities. Default leaves it to the servers.
const (
	Default Durability = ""
	InSync  Durability = "in-sync"
	All     Durability = "all"
)

func topicPath(topic string) string { return "/api/v3/topic/" + url.PathEscape(topic) }

func groupPath(topic, group string) string {
	return topicPath(topic) + "/consumer/" + url.PathEscape(group)
}

func leasePath(topic, group, receipt string) string {
	return groupPath(topic, group) + "/lease/" + url.PathEscape(receipt)
}

func (m *Message) header() http.Header {
	h := make(http.Header, len(m.Header)+5)
	for name, values := range m.Header {
		h[textproto.CanonicalMIMEHeaderKey(name)] = values
	}
	if m.ContentType != "" {
		h["Content-Type"] = []string{m.ContentType}
	}
	set := func(name string, d time.Duration) {
		if d != 0 {
			h[name] = []string{seconds(d)}
		}
	}
	set(wire.HeaderRetention, m.Retention)
	set(wire.HeaderDelay, m.Delay)
	set(wire.HeaderDebounceMaxWait, m.DebounceMaxWait)
	if m.Priority != 0 {
		h[wire.HeaderPriority] = []string{strconv.Itoa(m.Priority)}
	}
	if m.DebounceKey != "" {
		h[wire.HeaderDebounceKey] = []string{m.DebounceKey}
	}
	if m.Key != "" {
		h[wire.HeaderIdempotencyKey] = []string{m.Key}
	}
	if m.Deployment != "" {
		h[wire.HeaderDeployment] = []string{m.Deployment}
	}
	return h
}

func seconds(d time.Duration) string { return strconv.FormatInt(int64(d/time.Second), 10) }

// Send publishes one message and returns its id, which is empty if another region has deferred it.
func (c *Client) Send(ctx context.Context, topic string, m Message, d Durability) (id string, at Stored, err error) {
	h := m.header()
	markFirstAttempt(h, m)
	if d != Default {
		h[wire.HeaderDurability] = []string{string(d)}
	}
	res, _, err := c.publish(ctx, request{
		method: http.MethodPost, path: topicPath(topic), header: h, body: m.Body, repeatable: m.Key != "", short: true,
		since: m.since,
	})
	if err != nil {
		return "", at, err
	}
	defer res.Body.Close()
	var sent wire.Sent
	if err := decode(res, &sent); err != nil {
		return "", at, err
	}
	at = storedOf(res.Header)
	at.Duplicate = sent.Duplicate
	return sent.MessageID, at, nil
}

func storedOf(h http.Header) (s Stored) {
	s.Warning = h.Get(wire.HeaderWarning)
	s.Zones, _ = strconv.Atoi(h.Get(wire.HeaderZones))
	s.Position, _ = strconv.ParseUint(h.Get(wire.HeaderPosition), 10, 64)
	s.Term, _ = strconv.ParseUint(h.Get(wire.HeaderTerm), 10, 64)
	return s
}

// SentMessage is the result for one message of a batch.
type SentMessage struct {
	// ID is empty without Err if another region has deferred the message.
	ID string
	// Duplicate reports that an earlier message has its idempotency key. That may be an earlier attempt at this one.
	Duplicate bool
	// Err is set when this message was refused; the others are not affected.
	Err *Error
}

// Again reports whether the message, as it is, may be taken another time.
func (s *SentMessage) Again() bool {
	return s.Err != nil && (s.Err.Status == http.StatusTooManyRequests || s.Err.Status >= 500 && s.Err.Status != http.StatusNotImplemented)
}

// SendBatch publishes 1 to 100 messages, all of those that are valid or none. It uses the compact framing. An
// unknown outcome is tried again only when every message has a key.
func (c *Client) SendBatch(ctx context.Context, topic string, messages []Message, d Durability) ([]SentMessage, Stored, error) {
	return c.sendBatch(ctx, topic, messages, d, false)
}

func (c *Client) sendBatch(ctx context.Context, topic string, messages []Message, d Durability, once bool) ([]SentMessage, Stored, error) {
	size := 0
	for i := range messages {
		size += messages[i].frameBytes()
	}
	body, keyed := EncodeBatch(make([]byte, 0, size), messages)
	h := http.Header{"Content-Type": {wire.MediaBatch}, "Accept": {wire.MediaBatch}}
	markFirstAttempt(h, messages...)
	if d != Default {
		h[wire.HeaderDurability] = []string{string(d)}
	}
	res, unknown, err := c.publish(ctx, request{method: http.MethodPost, path: topicPath(topic) + "/batch", header: h, body: body, repeatable: keyed, short: true, noRetry: once})
	if err != nil {
		return nil, Stored{}, err
	}
	defer res.Body.Close()
	at := storedOf(res.Header)
	at.Repeated = unknown
	out := make([]SentMessage, 0, len(messages))
	for frames := wire.NewReader(res.Body, limits.HeaderBytesMax); ; {
		head, body, err := frames.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, at, &Error{Status: res.StatusCode, Outcome: errs.Unknown, Message: "the response to the batch could not be read", Cause: err}
		}
		if len(head) == 0 {
			out = append(out, SentMessage{ID: string(body)})
			continue
		}
		e := &Error{Outcome: errs.None, Message: string(body)}
		for name, value := range headLines(head) {
			switch name {
			case "status":
				e.Status, _ = strconv.Atoi(value)
				e.Outcome = outcomeOf(e.Status)
			case "code":
				e.Code = value
			}
		}
		out = append(out, SentMessage{Err: e})
	}
	if len(out) != len(messages) {
		return nil, at, &Error{Status: res.StatusCode, Outcome: errs.Unknown, Message: fmt.Sprintf("the response has %d results for %d messages", len(out), len(messages))}
	}
	for position := range strings.FieldsFuncSeq(res.Header.Get(wire.HeaderDuplicates), func(r rune) bool { return r == ',' }) {
		if i, err := strconv.Atoi(position); err == nil && i >= 0 && i < len(out) {
			out[i].Duplicate = true
		}
	}
	return out, at, nil
}

// EncodeBatch appends messages in the compact framing to b and reports whether each has an idempotency key.
func EncodeBatch(b []byte, messages []Message) (body []byte, keyed bool) {
	keyed = true
	var head []byte
	for i := range messages {
		m := &messages[i]
		keyed = keyed && m.Key != ""
		head = head[:0]
		for name, values := range m.header() {
			for _, v := range values {
				head = append(head, name...)
				head = append(head, ": "...)
				head = append(head, v...)
				head = append(head, '\n')
			}
		}
		b = wire.AppendFrame(b, head, m.Body)
	}
	return b, keyed && len(messages) > 0
}

// headLines iterates over the lines of a head.
func headLines(head []byte) func(yield func(name, value string) bool) {
	return func(yield func(name, value string) bool) {
		for line := range strings.Lines(string(head)) {
			name, value, _ := strings.Cut(line, ":")
			if !yield(name, strings.TrimSpace(value)) {
				return
			}
		}
	}
}

// ReceiveOptions are what a receive asks for. The zero value of a field means the server's default.
type ReceiveOptions struct {
	Max int
	// Visibility is the length of the lease, in whole seconds.
	Visibility time.Duration
	// Peek shows messages and changes nothing.
	Peek           bool
	MaxConcurrency int
	Deployment     string
	// Latest makes a group that this receive creates start after everything stored.
	Latest bool
	// Earliest says that it starts with the oldest message. That is the default, but a worker may have to say so.
	Earliest bool
	// Wait is how long to wait for a message, in whole seconds.
	Wait time.Duration
	// Worker is the receiver's host and process, for the console.
	Worker string
	// WorkerGroups are that worker's other groups of the topic that name no start. They are created together with this one.
	WorkerGroups []string
	// ConfirmsSuspects promises to extend the lease of a suspect before its handler starts. Until then the lease counts for nothing.
	ConfirmsSuspects bool
	// Ahead asks for messages that may wait in a buffer. It follows Deliveries.MoreAhead, and has no Wait.
	Ahead bool
	// Trace observes the receive's attempts. Unlike a trace in the context, it does not see the checks of a silent server.
	Trace *httptrace.ClientTrace
	// Left, if set, is called when the client leaves the receive's server as silent or unready. The receive goes on.
	// It must not block.
	Left func()
}

func (o *ReceiveOptions) header() http.Header {
	h := http.Header{"Accept": {wire.MediaBatch}}
	if o.Max != 0 {
		h[wire.HeaderMaxMessages] = []string{strconv.Itoa(o.Max)}
	}
	switch {
	case o.Peek:
		h[wire.HeaderVisibility] = []string{"0"}
	case o.Visibility != 0:
		h[wire.HeaderVisibility] = []string{seconds(o.Visibility)}
	}
	if o.MaxConcurrency != 0 {
		h[wire.HeaderMaxConcurrency] = []string{strconv.Itoa(o.MaxConcurrency)}
	}
	if o.Deployment != "" {
		h[wire.HeaderDeployment] = []string{o.Deployment}
	}
	if o.Worker != "" {
		h["Tercet-Worker"] = []string{o.Worker}
	}
	if len(o.WorkerGroups) > 0 {
		h[wire.HeaderWorkerGroups] = []string{strings.Join(o.WorkerGroups, ",")}
	}
	if o.ConfirmsSuspects {
		h[wire.HeaderConfirmsSuspects] = []string{"1"}
	}
	if o.Ahead {
		h[wire.HeaderReceiveAhead] = []string{"1"}
	}
	if o.Latest {
		h[wire.HeaderCursorFallback] = []string{"latest"}
	} else if o.Earliest {
		h[wire.HeaderCursorFallback] = []string{"earliest"}
	}
	if o.Wait >= time.Second {
		h[wire.HeaderWait] = []string{seconds(o.Wait)}
	}
	return h
}

// Delivery is one message received.
type Delivery struct {
	ID, Receipt string
	// Count is the number of deliveries to this group, this one included.
	Count                uint32
	Timestamp, ExpiresAt time.Time
	ContentType          string
	// Header holds the application and trace headers it was sent with.
	Header http.Header
	Body   []byte
}

// Deliveries are the messages of one receive as they arrive.
type Deliveries struct {
	// Repeated reports that an earlier attempt at the same request went without an answer. Messages that it leased never
	// arrived; they are delivered again when their lease is over.
	Repeated bool
	// MoreAhead reports that the group has more messages, which a worker may receive ahead.
	MoreAhead bool

	body   io.ReadCloser // nil without messages
	frames *wire.Reader
}

// Next returns the next message, io.EOF after the last one. After any other error, messages may be leased that never
// arrived; they are delivered again when their lease is over.
func (d *Deliveries) Next() (*Delivery, error) {
	if d.body == nil {
		return nil, io.EOF
	}
	head, body, err := d.frames.Next()
	if errors.Is(err, io.EOF) {
		return nil, io.EOF
	}
	if err != nil {
		return nil, &Error{Outcome: errs.Unknown, Message: "the messages could not be read", Cause: err}
	}
	m := &Delivery{Body: body, Header: make(http.Header)}
	for name, value := range headLines(head) {
		switch textproto.CanonicalMIMEHeaderKey(name) {
		case "Content-Type":
			m.ContentType = value
		case wire.HeaderMessageID:
			m.ID = value
		case wire.HeaderReceipt:
			m.Receipt = value
		case wire.HeaderDeliveryCount:
			n, _ := strconv.ParseUint(value, 10, 32)
			m.Count = uint32(n)
		case wire.HeaderTimestamp:
			m.Timestamp, _ = time.Parse(time.RFC3339, value)
		case wire.HeaderExpiresAt:
			m.ExpiresAt, _ = time.Parse(time.RFC3339, value)
		default:
			m.Header.Add(name, value)
		}
	}
	if m.ID == "" { // a proxy's HTML page can be a valid frame
		return nil, &Error{Outcome: errs.Unknown, Message: "the response is not a message", Cause: wire.ErrFrame}
	}
	return m, nil
}

// Close ends the answer. Messages not yet returned by Next stay leased.
func (d *Deliveries) Close() error {
	if d.body == nil {
		return nil
	}
	return d.body.Close()
}

// All returns the messages that are left and closes.
func (d *Deliveries) All() ([]*Delivery, error) {
	defer d.Close()
	var out []*Delivery
	for {
		m, err := d.Next()
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			return out, err
		}
		out = append(out, m)
	}
}

// frameOverhead bounds what a delivery's frame holds besides the body.
const frameOverhead = limits.HeaderBytesMax + limits.ContentTypeBytesMax + 8<<10

func (c *Client) deliveries(ctx context.Context, path string, o ReceiveOptions) (*Deliveries, error) {
	res, unknown, err := c.do(ctx, request{
		method: http.MethodPost, path: path, header: o.header(), repeatable: true, trace: o.Trace, left: o.Left,
		stallAfter: o.Wait + pollStallAfter, timeout: o.Wait + holdMax + stallAfter,
	})
	if err != nil {
		return nil, err
	}
	if res.StatusCode == http.StatusNoContent {
		res.Body.Close()
		return &Deliveries{Repeated: unknown}, nil
	}
	return &Deliveries{
		Repeated: unknown, MoreAhead: res.Header.Get(wire.HeaderReceiveAhead) == "1",
		body: res.Body, frames: wire.NewReader(res.Body, limits.LargeMessageBytesMax+frameOverhead),
	}, nil
}

// Receive leases messages. Without one, Next returns io.EOF at once.
func (c *Client) Receive(ctx context.Context, topic, group string, o ReceiveOptions) (*Deliveries, error) {
	return c.deliveries(ctx, groupPath(topic, group), o)
}

// ReceiveID leases one message by its id.
func (c *Client) ReceiveID(ctx context.Context, topic, group, id string, o ReceiveOptions) (*Delivery, error) {
	d, err := c.deliveries(ctx, groupPath(topic, group)+"/id/"+url.PathEscape(id), o)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	return d.Next()
}

// Acknowledge settles a message for its group, for good. It may be repeated; that a repetition finds the message
// gone is no error.
func (c *Client) Acknowledge(ctx context.Context, topic, group, receipt string) error {
	res, unknown, err := c.do(ctx, request{method: http.MethodDelete, path: leasePath(topic, group, receipt), repeatable: true, copies: true})
	if err != nil {
		if e, ok := errors.AsType[*Error](err); ok && unknown && e.Status == http.StatusNotFound {
			return nil
		}
		return err
	}
	return res.Body.Close()
}

// AcknowledgeAll settles up to limits.ReceiveBatchMax messages by one request, as Acknowledge does one. The error names the
// first that was refused; the others are settled. As with Complete, a message into which others were coalesced is released.
func (c *Client) AcknowledgeAll(ctx context.Context, topic, group string, receipts []string) error {
	return c.settleAll(ctx, topic, group, "/acknowledge", "acknowledged", nil, wire.Leases{ReceiptHandles: receipts})
}

// ExtendAll makes up to limits.ReceiveBatchMax leases end d from now by one request, as Extend does one. The error names the
// first that was refused; the others are extended.
func (c *Client) ExtendAll(ctx context.Context, topic, group string, receipts []string, d time.Duration) error {
	whole := int64(d / time.Second)
	return c.settleAll(ctx, topic, group, "/extend", "extended", nil, wire.Leases{ReceiptHandles: receipts, VisibilityTimeoutSeconds: &whole})
}

// ReturnAll undoes up to limits.ReceiveBatchMax deliveries that were received ahead, and that no handler has seen.
func (c *Client) ReturnAll(ctx context.Context, topic, group string, receipts []string) error {
	leases := wire.Leases{ReceiptHandles: receipts, VisibilityTimeoutSeconds: new(int64), Release: true}
	return c.settleAll(ctx, topic, group, "/extend", "returned", http.Header{wire.HeaderUnstarted: {"1"}}, leases)
}

func (c *Client) settleAll(ctx context.Context, topic, group, action, done string, h http.Header, leases wire.Leases) error {
	res, unknown, err := c.do(ctx, request{
		method: http.MethodPost, path: groupPath(topic, group) + action, header: h, document: leases, repeatable: true, copies: true, short: true,
	})
	if err != nil {
		return err
	}
	defer res.Body.Close()
	var out wire.Settled
	if err := decode(res, &out); err != nil {
		return err
	}
	failed := slices.DeleteFunc(out.Failed, func(f wire.SettleFailure) bool {
		if f.Code == errs.CoalescedPending.String() {
			return c.releaseCoalesced(ctx, topic, group, f.ReceiptHandle) == nil
		}
		return unknown && f.Code == errs.MessageNotFound.String() // an earlier attempt did it
	})
	if len(failed) == 0 {
		return nil
	}
	return &Error{
		Status: res.StatusCode, Code: failed[0].Code, Outcome: errs.None, Server: res.Request.URL.Scheme + "://" + res.Request.URL.Host,
		Message: fmt.Sprintf("%d of %d messages were not %s; the first: %s", len(failed), len(leases.ReceiptHandles), done, failed[0].Error),
	}
}

// Extend makes a lease end d from now; zero releases the message at once.
func (c *Client) Extend(ctx context.Context, topic, group, receipt string, d time.Duration) error {
	extend := wire.Extend{VisibilityTimeoutSeconds: int64(d / time.Second)}
	return c.json(ctx, request{method: http.MethodPatch, path: leasePath(topic, group, receipt), document: extend, repeatable: true, copies: true}, nil)
}

// Release ends a lease: the message is delivered again after the delay. The reason is kept as its last error for the
// group. If it has been copied or repeated, a refusal has an unknown outcome.
func (c *Client) Release(ctx context.Context, topic, group, receipt string, delay time.Duration, reason string) error {
	release := wire.Extend{VisibilityTimeoutSeconds: int64(delay / time.Second), Release: true, Reason: reason}
	return c.json(ctx, request{method: http.MethodPatch, path: leasePath(topic, group, receipt), document: release, copies: true}, nil)
}
