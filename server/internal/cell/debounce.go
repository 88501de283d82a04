package cell

import (
	"slices"

	"tercet.dev/tercet/engine/proto"
)

// DebounceWarning implements request.Cells.
func (r *Router) DebounceWarning(topic string) string {
	if len(r.net.View().Route(topic).Holders()) > 1 {
		return "may not be debounced: the topic is in several cells, and a message replaces only one in its own cell"
	}
	return ""
}

// debounceSeries names the messages that replace each other.
type debounceSeries struct{ deployment, key string }

func isDebounceKey(h proto.Header) bool { return h.Name == proto.HeaderDebounceKey }

// disarmOvertaken removes the debounce key from each message of a batch that is yet to be sent, if a later one of its series may be stored
// already. After a change of the route, it could otherwise replace that one.
func disarmOvertaken(messages []proto.NewMessage, sent []bool) {
	overtaken := map[debounceSeries]bool{}
	for i, m := range slices.Backward(messages) {
		at := slices.IndexFunc(m.Headers, isDebounceKey)
		if at < 0 {
			continue
		}
		series := debounceSeries{m.Deployment, m.Headers[at].Value}
		if sent[i] {
			overtaken[series] = true
		} else if overtaken[series] {
			messages[i].Headers = proto.WithoutDebounce(m.Headers)
		}
	}
}
