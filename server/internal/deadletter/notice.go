package deadletter

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"mime"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// A notice announces one parking of a message.
type notice struct {
	parking proto.Receipt
	content wire.DeadLetterNotice
	message proto.NewMessage
}

func isNotice(d *proto.Delivery) bool {
	return slices.ContainsFunc(d.Headers, func(h proto.Header) bool { return h.Name == wire.HeaderDeadLetter })
}

func newNotice(sealer *proto.Sealer, g *proto.GroupInfo, dead *proto.ParkedMessage, to routes) notice {
	d := &dead.Delivery
	content := wire.DeadLetterNotice{
		Topic: g.Topic, Group: g.Name, MessageID: sealer.MessageID(d.ID), Key: proto.MessageKey(d.Headers),
		Reason: dead.Reason.String(), Error: dead.Error, Deliveries: d.Count, ParkedAt: time.UnixMilli(dead.ParkedAt).UTC(),
		ContentType: cmp.Or(d.ContentType, wire.MediaOctets), Bytes: int64(len(d.Body)),
	}
	media, _, _ := mime.ParseMediaType(d.ContentType)
	switch {
	case d.Large != nil:
		content.Bytes = d.Large.Bytes
	case len(d.Body) > limits.NoticePayloadBytesMax:
	case (media == wire.MediaJSON || strings.HasSuffix(media, "+json")) && utf8.Valid(d.Body) && json.Valid(d.Body):
		content.Payload = d.Body
	case strings.HasPrefix(media, "text/") && utf8.Valid(d.Body):
		content.Payload = encode(string(d.Body))
	default:
		content.PayloadBase64 = d.Body
	}
	return notice{parking: d.Receipt, content: content, message: proto.NewMessage{
		ContentType: wire.MediaJSON, Body: encode(content), RetentionDefault: true,
		Headers:    noticeHeaders(content.MessageID, d.Headers),
		Key:        fmt.Sprintf("dead-letter:%s:%d:%d:%s", content.MessageID, d.Receipt.Group, d.Receipt.Epoch, dead.Reason),
		Deployment: to.deploymentFor(d.Deployment, string(wire.AppendTime(nil, dead.ParkedAt))),
	}}
}

// size returns the size of the notice's body and headers.
func (n *notice) size() int {
	size := len(n.message.Body)
	for _, h := range n.message.Headers {
		size += len(h.Name) + len(h.Value)
	}
	return size
}

// shorten removes the notice's payload, or else half of its error. It reports false if neither is left.
func (n *notice) shorten() bool {
	switch c := &n.content; {
	case len(c.Payload)+len(c.PayloadBase64) > 0:
		c.Payload, c.PayloadBase64 = nil, nil
	case c.Error != "":
		c.Error = strings.ToValidUTF8(c.Error[:len(c.Error)/2], "")
	default:
		return false
	}
	n.message.Body = encode(n.content)
	return true
}

func encode(v any) []byte {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(v) // newNotice has validated the payload
	return bytes.TrimSpace(b.Bytes())
}
