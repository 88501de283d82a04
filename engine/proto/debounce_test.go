package proto

import (
	"fmt"
	"testing"
)

func TestStreamEntryHasNoDebounceFields(t *testing.T) {
	m := NewMessage{ContentType: "text/plain", Body: []byte("x"),
		Headers: []Header{{"x-app", "kept"}, {HeaderDebounceKey, "k"}, {HeaderDebounceMaxWait, "60"}}}
	in := NewReader(AppendRecord(nil, &m))
	var rec Record
	ParseRecord(&in, &rec)
	if got := fmt.Sprintf("%s", rec.fields()); got != "[body x content-type text/plain x-app kept]" {
		t.Errorf("the fields are %s", got)
	}
}
