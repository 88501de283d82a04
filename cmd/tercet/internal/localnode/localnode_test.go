package localnode

import (
	"strings"
	"testing"
)

// TestServes checks that the token goes to no other server.
func TestServes(t *testing.T) {
	for servers, want := range map[string]bool{
		"http://127.0.0.1:7300":                   true,
		"localhost:7300 https://127.0.0.1:7300/":  true,
		"http://127.0.0.1:7301":                   false,
		"http://127.0.0.1:7300@cache:7300":        false,
		"http://127.0.0.1:7300 http://cache:7300": false,
	} {
		if got := (Node{URL: "http://127.0.0.1:7300"}).Serves(strings.Fields(servers)); got != want {
			t.Errorf("%s: %t", servers, got)
		}
	}
}
