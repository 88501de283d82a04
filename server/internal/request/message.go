package request

import (
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// ContentType is the message's content type, or the default for one that could break the answer's form.
func ContentType(d *engine.Delivery) string {
	if d.ContentType == "" || len(d.ContentType) > limits.ContentTypeBytesMax || !ValidValue(d.ContentType) {
		return wire.MediaOctets
	}
	return d.ContentType
}

// HeaderMap is a message's headers as a JSON object. The values of several with one name are joined with commas, which
// in HTTP means the same.
func HeaderMap(list []engine.Header) map[string]string {
	if len(list) == 0 {
		return nil
	}
	out := make(map[string]string, len(list))
	for _, h := range list {
		if before, ok := out[h.Name]; ok {
			out[h.Name] = before + ", " + h.Value
			continue
		}
		out[h.Name] = h.Value
	}
	return out
}

// FormatTime writes a time, or nothing for none.
func FormatTime(ms int64) string {
	if ms <= 0 {
		return ""
	}
	return string(wire.AppendTime(nil, ms))
}
