package auth

import (
	"net/http/httptest"
	"testing"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access"
)

func TestLastKnownTokensAdmitOnlyWhatANodeServesAlone(t *testing.T) {
	admin := []Token{{Name: "admin", SHA256: hashOf("secret"), Scopes: []string{"admin"}}}
	for name, c := range map[string]struct {
		known, configured []Token
		token             string
		want              errs.Code
	}{
		"nothing is known":        {want: errs.NoLeader},
		"authentication was off":  {known: []Token{}},
		"authentication was on":   {known: admin, want: errs.Unauthorized},
		"a token is configured":   {known: []Token{}, configured: admin, want: errs.Unauthorized},
		"a known token":           {known: admin, token: "secret"},
		"a token that may be new": {known: admin, token: "other", want: errs.NoLeader},
	} {
		a, err := New(Options{Stored: true, Tokens: c.configured})
		if err != nil {
			t.Fatal(err)
		}
		a.setStored(c.known, false)
		r := httptest.NewRequest("GET", "/", nil)
		if c.token != "" {
			r.Header.Set("Authorization", "Bearer "+c.token)
		}
		if _, err := a.Authenticate(r); errs.CodeOf(err) != errs.NoLeader {
			t.Errorf("%s, for the leader: %v", name, err)
		}
		alone := access.WithAlone(t.Context(), a.Ready())
		if _, err := a.Authenticate(r.WithContext(alone)); errs.CodeOf(err) != c.want || access.Check(alone) == nil {
			t.Errorf("%s, alone: %v; check: %v", name, err, access.Check(alone))
		}
		if off := c.want == errs.OK && c.token == ""; a.PresumedOff() != off {
			t.Errorf("%s: presumed off: %t", name, !off)
		}
	}
}
