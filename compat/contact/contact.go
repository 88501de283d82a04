// Package contact describes the stream behind the contact-form template. A node and the gateway each store it, and
// package server has its HTTP routes.
package contact

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"tercet.dev/tercet/raft"
)

// Options configure the stream behind the contact-form template's routes. Zero values select the template's defaults.
type Options struct {
	// Stream and Group (default contact-messages and contact-processors).
	Stream, Group string
	// Fields are the form's field names (default name, email and message).
	Fields []string
	// Timeout is how long a consumer may hold a message before another one gets it (default 60 s).
	Timeout time.Duration
	// Keep is the approximate maximum length of the stream (default 10 000).
	Keep uint64
}

// SetDefaults fills unset options with the values that the contact-form template uses.
func (o *Options) SetDefaults() {
	o.Stream = cmp.Or(o.Stream, "contact-messages")
	o.Group = cmp.Or(o.Group, "contact-processors")
	o.Timeout = cmp.Or(o.Timeout, 60*time.Second)
	o.Keep = cmp.Or(o.Keep, 10_000)
	if len(o.Fields) == 0 {
		o.Fields = []string{"name", "email", "message"}
	}
}

// Store stores the messages of the contact-form template's three routes. A cluster node and the gateway each implement it.
// Errors are *errs.Error. It must be safe for concurrent use.
type Store interface {
	// Produce appends a message. It returns the stream ID, and the reply from which the durability headers are set.
	Produce(ctx context.Context, m Message) (id string, stored raft.Reply, err error)
	// Consume returns the consumer's unacknowledged message, or else the next message that no consumer holds, or else nil. Repeated
	// calls return the same message until it is acknowledged or its timeout passes.
	Consume(ctx context.Context, consumer string) (*Delivery, error)
	// Acknowledge acknowledges a message and returns 1, or 0 if no such message is pending.
	Acknowledge(ctx context.Context, id string) (int, error)
	// Topic returns the topic for which the client's token is checked.
	Topic() string
	// Fields returns the form's field names. All are required.
	Fields() []string
}

// Message is a submitted form: alternating field names and values, ending with the field "timestamp".
type Message []string

// TimeField is the field that the server adds: the time of submission, in ISO 8601.
const TimeField = "timestamp"

// Delivery is a message delivered to a consumer.
type Delivery struct {
	ID      string
	Message Message
	// DeliveryCount is the number of deliveries, including this one.
	DeliveryCount int64
}

// NewDelivery builds a delivery from a stream entry. value returns the entry's value for a field name.
func NewDelivery(id string, fields []string, value func(name string) string, count int64) *Delivery {
	d := &Delivery{ID: id, DeliveryCount: count}
	for _, name := range fields {
		d.Message = append(d.Message, name, value(name))
	}
	d.Message = append(d.Message, TimeField, value(TimeField))
	return d
}

// MarshalJSON implements json.Marshaler: one object, with the fields in the contact-form template's order.
func (d *Delivery) MarshalJSON() ([]byte, error) {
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
