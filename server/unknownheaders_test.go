package server

import (
	"bytes"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/server/wire"
)

func TestUnknownHeadersAreCountedAndLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	s, url := start(t, Options{Backend: newNode(t), Logger: hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn})})
	topic := url + "/api/v3/topic/t"
	expect(t, call(t, "POST", topic, []byte("a"), "Vqs-Client-Ts", "now", wire.HeaderDelay, "0", "X-Other", "1"), 201, "")
	for range 2 {
		expect(t, call(t, "POST", topic, []byte("a"), "vqs-priority", "1"), 201, "")
	}
	expect(t, call(t, "POST", topic+"/consumer/g", nil, "Accept", wire.MediaNDJSON, "Vqs-Filter", "x"), 200, "")
	expect(t, call(t, "POST", topic+"/batch", wire.AppendFrame(nil, []byte("vqs-in-a-part: 1\n"), nil), "Content-Type", wire.MediaBatch), 200, "")

	if metrics := call(t, "GET", url+"/metrics", nil); !bytes.Contains(metrics.body, []byte("\ntercet_http_unknown_headers_total 4\n")) {
		t.Errorf("the metrics do not count 4 unknown headers:\n%s", metrics.body)
	}
	s.unknown.mu.Lock() // orders this read after the writes to the log
	defer s.unknown.mu.Unlock()
	for name, want := range map[string]int{"Vqs-Priority": 1, "Vqs-Filter": 1, "Vqs-In-A-Part": 1, "Vqs-Client-Ts": 0, "X-Other": 0} {
		if got := strings.Count(log.String(), name); got != want {
			t.Errorf("%s is logged %d times, want %d:\n%s", name, got, want, &log)
		}
	}
}
