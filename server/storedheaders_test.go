package server

import (
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/wire"
)

// Credentials, hop-by-hop headers and those the operator names reach no consumer, from a send or from a batch.
func TestDroppedHeaders(t *testing.T) {
	backend := &fakeBackend{}
	_, base := start(t, Options{Backend: backend, DropHeaders: []string{"x-corp-session", "X-EDGE-*"}})
	kept := []string{"traceparent", "x-amzn-trace-id", "x-corp-session-count", "x-order"}
	var headers []string
	var part strings.Builder
	for _, name := range append([]string{
		"Authorization", "X-Amzn-Oidc-Accesstoken", "x-amzn-oidc-data", "Cf-Access-Client-Secret", "CF-Access-Jwt-Assertion",
		"X-Goog-Iap-Jwt-Assertion", "X-MS-TOKEN-AAD-ACCESS-TOKEN", "X-MS-CLIENT-PRINCIPAL", "X-Auth-Request-Access-Token",
		"X-Pomerium-Jwt-Assertion", "OIDC_access_token", "Http2-Settings", "X-Corp-Session", "x-edge-token",
	}, kept...) {
		headers = append(headers, name, "v")
		part.WriteString(name + ": v\n")
	}
	check := func() {
		t.Helper()
		var got []string
		for _, h := range backend.last().(*proto.Publish).Messages[0].Headers {
			got = append(got, h.Name)
		}
		if !slices.Equal(got, kept) {
			t.Errorf("stored %q, want %q", got, kept)
		}
	}
	expect(t, call(t, "POST", base+"/api/v3/topic/t", []byte("x"), headers...), 201, "")
	check()
	expect(t, call(t, "POST", base+"/api/v3/topic/t", []byte("x"), append(headers, "Connection", "keep-alive, x-hop", "X-Hop", "v")...), 201, "")
	check()
	expect(t, call(t, "POST", base+"/api/v3/topic/t/batch", wire.AppendFrame(nil, []byte(part.String()), []byte("x")), "Content-Type", wire.MediaBatch), 200, "")
	check()

	for _, bad := range []string{"", "X-A: b", "X A", "X-*-Token", "X-**"} {
		if _, err := New(Options{Backend: backend, DropHeaders: []string{bad}}); err == nil {
			t.Errorf("the pattern %q is accepted", bad)
		}
	}
}
