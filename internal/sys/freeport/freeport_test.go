package freeport

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// TestMain chooses many ports when TestOthers runs the program.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "choose" {
		for range 200 {
			fmt.Println(Choose(5))
		}
		_, _ = os.Stdin.Read(make([]byte, 1)) // until the test has chosen, too
		return
	}
	os.Exit(m.Run())
}

// Two processes never choose the same port, nor one that somebody listens on.
func TestOthers(t *testing.T) {
	cmd := exec.Command(os.Args[0], "choose")
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	taken := map[int]string{}
	note := func(first int, by string) {
		for port := first; port < first+5; port++ {
			if taken[port] != "" {
				t.Fatalf("port %d was given to %s and %s", port, taken[port], by)
			}
			taken[port] = by
		}
	}
	var theirs []int
	for range 200 {
		var first int
		var failed string
		if _, err := fmt.Fscanln(out, &first, &failed); err != nil || failed != "<nil>" {
			t.Fatal(err, failed)
		}
		theirs = append(theirs, first)
	}
	for _, first := range theirs {
		note(first, "the other process")
	}
	for range 200 {
		first, err := Choose(5)
		if err != nil {
			t.Fatal(err)
		}
		note(first, "this one")
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", first))
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
	}
	addr, err := Address()
	if err != nil || !strings.HasPrefix(addr, "127.0.0.1:1") {
		t.Errorf("%s, %v", addr, err)
	}
	_ = in.Close()
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}
