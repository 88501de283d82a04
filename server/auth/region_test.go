package auth

import (
	"testing"
	"time"
)

func TestResume(t *testing.T) {
	hash, _ := HashSecret("an-expired-token-0123456789")
	a, err := New(Options{
		Tokens: []Token{{Name: "old", SHA256: hash, Scopes: []string{"publish:orders"}, Expires: time.Unix(1, 0)}},
		Issuers: []Issuer{
			{Issuer: "https://fixed.example.com", Audience: "q", Scopes: []string{"publish:orders"}, Claims: map[string][]string{}},
			{Issuer: "https://claims.example.com", Audience: "q", ScopesClaim: "scope"},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	for id, claimed := range map[string]bool{hash: false, "https://fixed.example.com app": false, "https://claims.example.com app": true} {
		p, err := a.Resume(id)
		if err != nil || p.ID() != id || !p.Allows(Publish, "orders") || p.Allows(Publish, "bills") != claimed || p.Allows(Receive, "orders") != claimed ||
			p.Allows(Admin, "orders") {
			t.Errorf("%s: %+v, %v", id, p, err)
		}
	}
	for _, id := range []string{"", "-", hash[1:] + "0", "https://removed.example.com app"} {
		if p, err := a.Resume(id); err == nil {
			t.Errorf("%q is %+v", id, p)
		}
	}
}
