package push

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestPartsOfHeadersAreHidden(t *testing.T) {
	s := &target{Headers: map[string]string{"authorization": "Bearer secret/one", "cookie": "a=1; b=secret-two"}}
	for _, echo := range []string{"Bearer secret/one", "secret/one", "secret%2Fone", "secret-two"} {
		if got := s.hideHeaders("1 invalid: " + echo); got != "1 invalid: (hidden)" {
			t.Errorf("%q is recorded as %q", echo, got)
		}
	}
}

func TestHeaderThatIsCutShortIsHidden(t *testing.T) {
	s := &target{Headers: map[string]string{"x-key": "secret-0123456789"}}
	padding := strings.Repeat(".", reasonBytesMax-hiddenBytesMin)
	if got := s.hideHeaders(clean([]byte(padding + s.Headers["x-key"]))); got != padding+"(hidden)…" {
		t.Errorf("recorded as %q", got)
	}
}

func TestInvalidHeadersAreRefusedWithoutTheirValues(t *testing.T) {
	for _, headers := range []map[string]string{
		{"x-key": "secret" + strings.Repeat("x", customHeadersBytesMax)}, {"": "secret"}, {"x-key: secret": "v"},
		{"Webhook-Id": "secret"}, {"Host": "secret"}, {"Authorization": "secret"},
		{"x-key": "secret", "X-Key": "secret"}, {"x-key": " "}, {"x-key": "secret\r\nx: y"},
	} {
		s := Subscription{BearerToken: "token"}
		if err := s.setHeaders(headers); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%.20q: %v", headers, err)
		}
	}
	for token, name := range map[string]string{"": "authorization", "token": "x-key"} {
		s := Subscription{BearerToken: token}
		if err := s.setHeaders(map[string]string{name: "secret"}); err != nil {
			t.Error(err)
		}
	}
}

// A message's last error is shown to tokens that may not read its subscription.
func TestEchoedHeaderIsNotRecorded(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	const secret = "secret-value"
	for i, c := range []struct {
		batchSize *int64
		respond   func(p *pushed, id string)
	}{
		{nil, func(p *pushed, _ string) { p.reply(401, "", secret) }},
		{nil, func(p *pushed, _ string) { p.reply(200, errorHeader, secret, "", sdkSuccessBody) }},
		{new(int64(2)), func(p *pushed, _ string) { p.reply(401, "", secret) }},
		{new(int64(2)), func(p *pushed, id string) {
			p.reply(200, "", fmt.Sprintf(`{"results":[{"id":%q,"status":"retry","error":%q}]}`, id, secret))
		}},
	} {
		topic := fmt.Sprint("t", i)
		r.create(wire.Subscription{Topic: topic, ConsumerGroup: "g", URL: app.URL, BatchSize: c.batchSize,
			Headers: &map[string]string{"x-key": secret}})
		id := r.publish(topic, "m")
		c.respond(app.next(), id)
		r.settled()
		for _, path := range []string{"/v1/topics/" + topic + "/messages/" + id, "/v1/subscriptions"} {
			res, err := http.Get(r.url + path)
			if err != nil {
				t.Fatal(err)
			}
			body, _ := io.ReadAll(res.Body)
			res.Body.Close()
			if text := string(body); strings.Contains(text, secret) || !strings.Contains(text, "(hidden)") {
				t.Errorf("case %d, %s: %s", i, path, text)
			}
		}
	}
}
