package request

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// ContentType returns a message's content type, or application/octet-stream if that is missing or unsafe in a header.
func ContentType(d *proto.Delivery) string {
	if d.ContentType == "" || len(d.ContentType) > limits.ContentTypeBytesMax || !ValidValue(d.ContentType) {
		return wire.MediaOctets
	}
	return d.ContentType
}

// HeaderMap converts a message's headers to a map. It joins the values of a repeated header with commas, which is equivalent in HTTP.
func HeaderMap(list []proto.Header) map[string]string {
	if len(list) == 0 {
		return nil
	}
	out := make(map[string]string, len(list))
	for _, h := range list {
		if before, ok := out[h.Name]; ok {
			h.Value = before + ", " + h.Value
		}
		out[h.Name] = h.Value
	}
	return out
}

// FormatTime formats Unix milliseconds as RFC 3339. It returns "" for 0.
func FormatTime(ms int64) string {
	if ms <= 0 {
		return ""
	}
	return string(wire.AppendTime(nil, ms))
}
