package server

import (
	"cmp"
	"encoding/json"
	"net/http"
	"time"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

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
	buf.B, e = x.ReadBody(buf.B, contactBodyMax)
	if e != nil {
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
	var m contact.Message
	for _, name := range x.s.contact.Fields() {
		value, ok := form[name].(string)
		if !ok || value == "" {
			return errs.New(errs.InvalidBody, "%s is required, as a string", name)
		}
		m = append(m, name, value)
	}
	now := time.Now().UTC().Format("2006-01-02T15:04:05.000Z")
	m = append(m, contact.TimeField, now)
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
		Message *contact.Delivery `json:"message"`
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
