package console

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server"
)

// bodyBytesMax bounds the part of a message that the console shows.
const bodyBytesMax = 256 << 10

// bodyResponse holds the start of a message's body. Bytes is the full body's size.
type bodyResponse struct {
	Body  []byte `json:"body"`
	Bytes int64  `json:"bytes"`
}

// serveBody returns the body of a message by its ID, whatever its delivery state. No route of the queue protocol can do that.
func (c *Console) serveBody(call *server.Call) (any, error) {
	secret := c.topics.Secret()
	if secret == nil {
		return nil, errs.Of(errs.NoLeader)
	}
	id, err := proto.NewSealer(secret).ParseMessageID(call.Param("messageId"))
	if err != nil {
		return nil, err
	}
	q := query.Timeline{Topic: call.Param("topic"), ID: id.Original()}
	t, err := query.With(c.topics.StaleQuery, q)
	if err != nil && c.node.Ready() == nil { // this node may not have applied a new message yet
		t, err = query.Read(call.Context(), c.topics, q)
	}
	if err != nil {
		return nil, err
	}
	if t.State == proto.StateReplaced {
		return nil, errs.Of(errs.MessageNotFound)
	}
	body := t.Message.Body
	if t.Message.Large != nil {
		if body, err = c.topics.LoadPart(call.Context(), &t.Message, 0); err != nil {
			return nil, err
		}
	}
	return bodyResponse{Body: append([]byte{}, body[:min(len(body), bodyBytesMax)]...), Bytes: t.Bytes}, nil
}
