package server

import (
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

func debounceHeaders(more ...string) []string {
	return append([]string{wire.HeaderDelay, "3600", wire.HeaderDebounceKey, "k"}, more...)
}

func (m manager) timeline(id string) (s wire.Timeline) {
	m.do(200, "GET", "/v1/topics/t/messages/"+id, "", &s)
	return s
}

func TestDebounce(t *testing.T) {
	_, base := start(t, Options{Backend: newNode(t)})
	m := manager{t, base}
	once := debounceHeaders(wire.HeaderIdempotencyKey, "first")
	first := sendMessage(t, base, "t", []byte("first"), once...)
	large := sendMessage(t, base, "t", make([]byte, limits.MessageBytesMax+1), debounceHeaders()...)
	duplicate := sendMessage(t, base, "t", []byte("first"), once...)
	for _, id := range []string{first, duplicate} {
		if s := m.timeline(id); s.State != "replaced" || s.ReplacedBy != large || s.ReplacedAt == "" {
			t.Errorf("the first message: %+v", s)
		}
	}
	m.do(404, "GET", "/v1/topics/t/messages/"+first+"?verify=true", "", nil)
	m.do(404, "PUT", "/v1/topics/t/groups/late", `{"start":{"at":"message","id":"`+first+`"}}`, nil)

	// The request's key is the default, and the message that is refused replaces nothing.
	var batch []byte
	for _, head := range []string{"tercet-debounce-key: other\nvqs-idempotency-key: 1", "", "tercet-debounce-max-wait-seconds: 5"} {
		batch = wire.AppendFrame(batch, []byte(head), []byte("x"))
	}
	r := call(t, "POST", base+"/api/v3/topic/t/batch", batch, debounceHeaders("Content-Type", wire.MediaBatch)...)
	if strings.Count(string(r.body), `"sent"`) != 2 || r.header.Get(wire.HeaderWarning) != "" {
		t.Errorf("the batch: %v", r)
	}
	if s := m.timeline(m.timeline(large).ReplacedBy); s.State != "delayed" || s.Headers[proto.HeaderDebounceKey] != "k" {
		t.Errorf("the last message: %+v", s)
	}

	for cause, headers := range map[string][]string{
		"needs a delay":             {wire.HeaderDebounceKey, "k"},
		"needs Tercet-Debounce-Key": {wire.HeaderDelay, "5", wire.HeaderDebounceMaxWait, "5"},
		"must have 1 to":            {wire.HeaderDelay, "5", wire.HeaderDebounceKey, ""},
		"256 bytes":                 {wire.HeaderDelay, "5", wire.HeaderDebounceKey, strings.Repeat("k", 257)},
		"shorter than the delay":    debounceHeaders(wire.HeaderDebounceMaxWait, "3599"),
		"from 1":                    debounceHeaders(wire.HeaderDebounceMaxWait, "0"),
	} {
		if r := call(t, "POST", base+"/api/v3/topic/t", nil, headers...); r.status != 400 || !strings.Contains(string(r.body), cause) {
			t.Errorf("%q: %v", headers, r)
		}
	}
}

func TestDebounceWarnsWhereItHasNoEffect(t *testing.T) {
	node := newNode(t)
	_, gateway := start(t, Options{Backend: struct{ Backend }{node}})
	_, cluster := start(t, Options{Backend: node})
	check := func(base, warning, state string) {
		t.Helper()
		url, batch := base+"/api/v3/topic/t", wire.AppendFrame(wire.AppendFrame(nil, nil, nil), nil, nil)
		id := sendMessage(t, base, "t", nil, debounceHeaders()...)
		for _, got := range []string{
			call(t, "POST", url, nil, debounceHeaders()...).header.Get(wire.HeaderWarning),
			call(t, "POST", url, nil, debounceHeaders()...).header.Get(wire.HeaderWarning), // with the parsed headers of the last request
			call(t, "POST", url+"/batch", batch, debounceHeaders("Content-Type", wire.MediaBatch)...).header.Get(wire.HeaderWarning),
		} {
			if strings.Count(got, warning) != 1 {
				t.Errorf("the warning is %q, want %q", got, warning)
			}
		}
		if s := (manager{t, cluster}).timeline(id); s.State != state {
			t.Errorf("with the warning %q, the first message is %s", warning, s.State)
		}
	}
	check(gateway, "not debounced: the gateway", "delayed")
	check(cluster, "", "replaced")
}
