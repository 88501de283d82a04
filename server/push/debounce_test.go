package push

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
)

func TestDeliveriesHaveNoDebounceHeaders(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.publish("t", "edit", "X-App", "kept", wire.HeaderDelay, "1", wire.HeaderDebounceKey, "k", wire.HeaderDebounceMaxWait, "60")
	r.advance(time.Minute)
	check := func(way string, header http.Header, body []byte) {
		t.Helper()
		if got := strings.ToLower(fmt.Sprintf("%v %s", header, body)); strings.Contains(got, "debounce") || !strings.Contains(got, "kept") {
			t.Errorf("%s: %s", way, got)
		}
	}
	for group, s := range map[string]wire.Subscription{"inline": {}, "routing": {InlineBytesMax: new(int64(1))}, "batch": {BatchSize: new(int64(10))}} {
		s.Topic, s.ConsumerGroup, s.URL = "t", group, app.URL
		r.create(s)
		p := app.next()
		check(group, p.Header, p.body)
		p.reply(200)
	}
	for group, accept := range map[string]string{"multipart": "multipart/mixed", "lines": "application/x-ndjson"} {
		req, _ := http.NewRequest(http.MethodPost, r.url+"/api/v3/topic/t/consumer/"+group, nil)
		req.Header.Set("Accept", accept)
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(res.Body)
		res.Body.Close()
		check(group, res.Header, body)
	}
}
