package cell

import (
	"testing"

	"tercet.dev/tercet/engine/proto"
)

func TestResentMessageReplacesNoLaterOne(t *testing.T) {
	a, b := []proto.Header{{Name: proto.HeaderDebounceKey, Value: "a"}}, []proto.Header{{Name: proto.HeaderDebounceKey, Value: "b"}}
	messages := []proto.NewMessage{{Headers: a}, {Headers: a, Deployment: "other"}, {Headers: b}, {Headers: a}, {Headers: a}, {Headers: b}}
	disarmOvertaken(messages, []bool{3: true, 5: false})
	for i, m := range messages {
		if keeps := len(m.Headers) == 1 && isDebounceKey(m.Headers[0]); keeps == (i == 0) {
			t.Errorf("message %d has %v", i, m.Headers)
		}
	}
}
