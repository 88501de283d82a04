package containernode

import (
	"os"
	"path/filepath"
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

func TestFileBesideTheLinkIsShared(t *testing.T) {
	beside, err := os.CreateTemp(filepath.Dir(link()), "tercet-test")
	if err != nil {
		t.Skip("this system has no /dev/shm: ", err)
	}
	defer os.Remove(beside.Name())
	defer beside.Close()
	elsewhere, err := os.Open("containernode.go")
	if err != nil {
		t.Fatal(err)
	}
	defer elsewhere.Close()
	if !shared(beside) || shared(elsewhere) {
		t.Errorf("beside the link: %t; elsewhere: %t", shared(beside), shared(elsewhere))
	}
}
