package auth

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/errs"
)

// A token that cannot be checked because the issuer is down gets a retryable error, not 401, and works soon after the
// issuer is back.
func TestIssuerDown(t *testing.T) {
	i := newLocalIssuer(t)
	now := time.Unix(1_800_000_000, 0)
	var log bytes.Buffer
	a, err := New(Options{
		Issuers: []Issuer{{Issuer: i.URL, Audience: "tercet", Scopes: []string{"publish"}, Claims: map[string][]string{}}},
		Client:  i.Client(), Now: func() time.Time { return now }, Logger: hclog.New(&hclog.LoggerOptions{Output: &log}),
	})
	if err != nil {
		t.Fatal(err)
	}
	token := i.sign(t, jose.ES256, "e1", i.ec, map[string]any{"iss": i.URL, "aud": "tercet", "sub": "s", "exp": now.Unix() + 3600})
	check := func(token string, want errs.Code) *errs.Error {
		t.Helper()
		_, err := a.Check(t.Context(), token)
		if errs.CodeOf(err) != want {
			t.Fatalf("got %v, want %s", err, want)
		}
		return errs.From(err)
	}

	i.down.Store(true)
	for n, backoff := range []time.Duration{1, 2, 4, 8, 8} {
		for range 3 {
			if e := check(token, errs.IssuerUnavailable); e.RetryAfter != backoff*time.Second {
				t.Errorf("Retry-After is %v, want %v", e.RetryAfter, backoff*time.Second)
			}
		}
		if got := i.fetches.Load(); got != int64(n+1) {
			t.Errorf("%d fetches, want %d", got, n+1)
		}
		now = now.Add(backoff * time.Second)
	}
	if !strings.Contains(log.String(), "502 Bad Gateway") {
		t.Errorf("the log does not name the cause:\n%s", &log)
	}
	i.down.Store(false)
	check(token, errs.OK)
	check(fakeKid(token, "unknown"), errs.Unauthorized)

	// During a later outage, only tokens with an uncached key are undecided.
	i.down.Store(true)
	now = now.Add(2 * keysEvery)
	check(fakeKid(token, "rotated"), errs.IssuerUnavailable)
	check(fakeKid(token, "r1"), errs.Unauthorized)
	check(token, errs.OK)
}
