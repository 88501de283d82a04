package deadletter

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/wire"
)

// headers parses name=value pairs that are separated by spaces.
func headers(text string) (all []proto.Header) {
	for pair := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(pair, "=")
		all = append(all, proto.Header{Name: name, Value: value})
	}
	return all
}

func TestNoticeHasTheApplicationsHeaders(t *testing.T) {
	r := newRig(t)
	const own = "x-tag=second traceparent=00-a-b-01 x-tag=1 baggage=k=v"
	large := func(name string, size int) string { return " " + name + "=" + strings.Repeat("v", size) + " " }
	for name, c := range map[string]struct{ sent, want string }{
		"none":           {"", ""},
		"in their order": {own, own},
		"the protocol's": {"tercet-key=k vqs-experimental-concurrency-key=k tercet-schedule=s Tercet-Key=k " + own, own},
		"the body's":     {own + " content-encoding=gzip content-digest=d", own},
		"too large":      {large("a", 9000) + own, own},
		"too many":       {large("a", 5000) + large("b", 4000) + own, large("b", 4000) + own},
	} {
		dead := r.reject(1, proto.NewMessage{Headers: headers(c.sent)})[0]
		r.relay.Due(t.Context())
		want := headers(wire.HeaderDeadLetter + "=" + proto.NewSealer(r.Secret()).MessageID(dead.ID) + " " + c.want)
		if got := r.settle("failed", proto.Acknowledge)[0].Headers; !slices.Equal(got, want) {
			t.Errorf("%s: got %.40v, want %.40v", name, got, want)
		}
	}
}

func TestHeadersFitToTheByte(t *testing.T) {
	room := 8<<10 - len(wire.HeaderDeadLetter+"id"+"a") - 2*32
	for size, want := range map[int]int{room: 2, room + 1: 1} {
		if got := len(noticeHeaders("id", headers("a="+strings.Repeat("v", size)))); got != want {
			t.Errorf("a value of %d bytes: %d headers, want %d", size, got, want)
		}
	}
}

// A push has all of a message's application headers or none, so the notice must stay below the limit of a push.
func TestPushedNoticeKeepsItsHeaders(t *testing.T) {
	r := newRig(t)
	pushed := make(chan http.Header, 1)
	app := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, request *http.Request) {
		select {
		case pushed <- request.Header:
		default:
		}
	}))
	defer app.Close()
	sent := "x-tenant=acme traceparent=00-a-b-01"
	for i := range 120 {
		sent += fmt.Sprintf(" x-%d=%0100d", i, i)
	}
	r.reject(1, proto.NewMessage{Headers: headers(sent)})
	subscription := wire.Subscription{Topic: "failed", ConsumerGroup: "refund", URL: app.URL}
	if _, _, _, err := r.pusher.Create(t.Context(), &subscription, false); err != nil {
		t.Fatal(err)
	}
	r.relay.Due(t.Context())
	r.pusher.Start()
	select {
	case h := <-pushed:
		if h.Get("Tercet-Header-X-Tenant") != "acme" || h.Get("X-Vercel-Queue-Traceparent") != "00-a-b-01" ||
			h.Get("Tercet-Header-"+wire.HeaderDeadLetter) == "" {
			t.Errorf("pushed with %v", h)
		}
	case <-time.After(time.Minute):
		t.Fatal("nothing was pushed")
	}
}
