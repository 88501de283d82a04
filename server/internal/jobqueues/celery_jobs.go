package jobqueues

import (
	"cmp"
	"encoding/json"
	"strings"
	"time"

	"tercet.dev/tercet/server/wire"
)

func celerySources(k *keys, root, key string) []source {
	prefix, exchange, _ := strings.Cut(root, celeryBindings)
	name := strings.TrimPrefix(key, prefix)
	sources := []source{{state: wire.JobDelayed, key: prefix + "unacked", shape: hashFields, read: hashValue(k, prefix+"unacked", func(value string) (*record, error) {
		var (
			message    json.RawMessage
			via, queue string
		)
		if json.Unmarshal([]byte(value), &[]any{&message, &via, &queue}) != nil {
			return nil, errUnreadable
		}
		r, err := parseCeleryRecord(string(message))
		if r == nil || via != "" || queue != name || !r.DueAt.After(k.now) {
			return nil, err
		}
		return r, nil
	})}}
	bindings, _ := k.members(root)
	for _, binding := range bindings {
		if bound, separator, ok := parseCeleryBinding(binding, exchange); ok && bound == name {
			for _, list := range celeryLists(key, separator) {
				sources = append(sources, source{state: wire.JobWaiting, key: list, shape: listFromLeft,
					read: func(e element) (*record, error) { return parseCeleryRecord(e.text) }})
			}
			break
		}
	}
	return sources
}

// parseCeleryRecord decodes a body only if it is JSON. Otherwise the arguments are those that Celery has described in the headers.
func parseCeleryRecord(text string) (*record, error) {
	var m struct {
		Body        string
		ContentType string `json:"content-type"`
		Headers     struct {
			ID, Task, ETA, ArgsRepr, KwargsRepr string
			Compression                         string
			Retries                             *int64
		}
		Properties struct {
			CorrelationID string `json:"correlation_id"`
			DeliveryTag   string `json:"delivery_tag"`
		}
	}
	if json.Unmarshal([]byte(text), &m) != nil || m.Properties.DeliveryTag == "" {
		return nil, errUnreadable
	}
	h := &m.Headers
	j := wire.Job{ID: cmp.Or(h.ID, m.Properties.CorrelationID, m.Properties.DeliveryTag), Name: h.Task, Attempts: h.Retries,
		Arguments: strings.TrimSpace(h.ArgsRepr + " " + h.KwargsRepr), DueAt: parseTime(time.RFC3339Nano, h.ETA)}
	var parts []json.RawMessage // the arguments, the keyword arguments, and the tasks that follow
	if m.ContentType == "application/json" && h.Compression == "" && json.Unmarshal([]byte(fromBase64(m.Body)), &parts) == nil && len(parts) >= 2 {
		j.Arguments = pythonArguments(parts[0], parts[1])
	}
	return &record{Job: j}, nil
}

func pythonArguments(args, kwargs json.RawMessage) string {
	return compacted(`{"args":` + string(args) + `,"kwargs":` + string(kwargs) + `}`)
}
