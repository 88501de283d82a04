package server

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// ContactStore stores the messages of the contact-form template's three routes. A cluster node and the gateway each implement it.
// Errors are *errs.Error. It must be safe for concurrent use.
type ContactStore interface {
	// Produce appends a message. It returns the stream ID, and the reply from which the durability headers are set.
	Produce(ctx context.Context, m ContactMessage) (id string, stored raft.Reply, err error)
	// Consume returns the consumer's unacknowledged message, or else the next message that no consumer holds, or else nil. Repeated
	// calls return the same message until it is acknowledged or its timeout passes.
	Consume(ctx context.Context, consumer string) (*ContactDelivery, error)
	// Acknowledge acknowledges a message and returns 1, or 0 if no such message is pending.
	Acknowledge(ctx context.Context, id string) (int, error)
	// Topic returns the topic for which the client's token is checked.
	Topic() string
	// Fields returns the form's field names. All are required.
	Fields() []string
}

// ContactMessage is a submitted form: alternating field names and values, ending with the field "timestamp".
type ContactMessage []string

// contactTime is the field that the server adds: the time of submission, in ISO 8601.
const contactTime = "timestamp"

// ContactDelivery is a message delivered to a consumer.
type ContactDelivery struct {
	ID      string
	Message ContactMessage
	// DeliveryCount is the number of deliveries, including this one.
	DeliveryCount int64
}

// NewContactDelivery builds a delivery from a stream entry. value returns the entry's value for a field name.
func NewContactDelivery(id string, fields []string, value func(name string) string, count int64) *ContactDelivery {
	d := &ContactDelivery{ID: id, DeliveryCount: count}
	for _, name := range fields {
		d.Message = append(d.Message, name, value(name))
	}
	d.Message = append(d.Message, contactTime, value(contactTime))
	return d
}

// MarshalJSON implements json.Marshaler: one object, with the fields in the contact-form template's order.
func (d *ContactDelivery) MarshalJSON() ([]byte, error) {
	pairs := append([]string{"messageId", d.ID}, d.Message...)
	b := []byte{'{'}
	for i := 0; i+1 < len(pairs); i += 2 {
		for k, end := range [2]byte{':', ','} {
			text, err := json.Marshal(pairs[i+k])
			if err != nil {
				return nil, err
			}
			b = append(append(b, text...), end)
		}
	}
	return fmt.Appendf(b, `"deliveryCount":%d}`, d.DeliveryCount), nil
}

const (
	// contactBodyMax limits a request body.
	contactBodyMax = 64 << 10
	// contactConsumer is the default consumer name.
	contactConsumer = "default"
)

// readContact decodes the body as a JSON object. Like the contact-form template, it ignores unknown fields. It also ignores Content-Type,
// because curl sends a form's type by default.
func (x *exchange) readContact(document any) *errs.Error {
	buf := request.GetBuffer(0)
	defer request.PutBuffer(buf)
	var e *errs.Error
	if buf.B, e = x.ReadBody(buf.B, contactBodyMax); e != nil {
		return e
	}
	if err := json.Unmarshal(buf.B, document); err != nil {
		return errs.New(errs.InvalidBody, "the body is not a JSON object: %v", err)
	}
	return nil
}

func (x *exchange) writeContact(status int, document any) *errs.Error {
	b, err := json.Marshal(document)
	if err != nil {
		return errs.New(errs.Internal, "%v", err)
	}
	h := x.W.Header()
	h["Content-Type"] = request.JSONType
	h["Cache-Control"] = request.NoStore
	h[wire.HeaderRequestID] = []string{x.RequestID()}
	x.W.WriteHeader(status)
	x.W.Write(b)
	return nil
}

func (x *exchange) contactProduce() *errs.Error {
	var form map[string]any
	if e := x.readContact(&form); e != nil {
		return e
	}
	var m ContactMessage
	for _, name := range x.s.contact.Fields() {
		value, ok := form[name].(string)
		if !ok || value == "" {
			return errs.New(errs.InvalidBody, "%s is required, as a string", name)
		}
		m = append(m, name, value)
	}
	now := time.Now().UTC().Format("2006-01-02T15:04:05.000Z")
	m = append(m, contactTime, now)
	size := 0
	for _, s := range m {
		size += len(s)
	}
	if e := x.meter(size); e != nil {
		return e
	}
	if e := x.TakeSlot(); e != nil {
		return e
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	id, stored, err := x.s.contact.Produce(ctx, m)
	if err != nil {
		return errs.From(err)
	}
	x.recordPublish(stored, 0)
	return x.writeContact(http.StatusCreated, struct {
		ID        string `json:"messageId"`
		Timestamp string `json:"timestamp"`
	}{id, now})
}

func (x *exchange) contactConsume() *errs.Error {
	consumer := cmp.Or(x.R.URL.Query().Get("consumer"), contactConsumer)
	if !request.ValidName(consumer) {
		return errs.New(errs.InvalidName, "the consumer's name is not valid")
	}
	if e := x.TakeSlot(); e != nil {
		return e
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	d, err := x.s.contact.Consume(ctx, consumer)
	if err != nil {
		return errs.From(err)
	}
	return x.writeContact(http.StatusOK, struct {
		Message *ContactDelivery `json:"message"`
	}{d})
}

func (x *exchange) contactAcknowledge() *errs.Error {
	var m struct {
		ID string `json:"messageId"`
	}
	if e := x.readContact(&m); e != nil {
		return e
	}
	if m.ID == "" {
		return errs.New(errs.InvalidBody, "messageId is required")
	}
	if e := x.TakeSlot(); e != nil {
		return e
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	n, err := x.s.contact.Acknowledge(ctx, m.ID)
	if err != nil {
		return errs.From(err)
	}
	return x.writeContact(http.StatusOK, struct {
		Success      bool `json:"success"`
		Acknowledged int  `json:"acknowledged"`
	}{true, n})
}
