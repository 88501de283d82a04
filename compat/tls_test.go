package compat

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testcert"
)

// The reader writes replies itself until the socket is full. The writer then continues in the middle of a TLS record.
func TestSlowReaderOverTLS(t *testing.T) {
	ca := testcert.New(t, t.TempDir())
	_, addr := start(t, Options{TLS: &tls.Config{Certificates: []tls.Certificate{ca.Issue("node", "127.0.0.1").TLS}}})
	nc := tls.Client(dial(t, addr).nc, &tls.Config{RootCAs: ca.Pool, ServerName: "127.0.0.1"})
	const commands = 4000
	text := func(i int) string { return fmt.Sprint(i, strings.Repeat("x", 3000)) }
	for i := range commands {
		if _, err := io.WriteString(nc, "ECHO "+text(i)+"\r\n"); err != nil {
			t.Fatal(err)
		}
	}
	io.WriteString(nc, "*x\r\n")
	replies := bufio.NewReader(nc)
	for i := range commands {
		if reply, err := readReply(replies); reply != fmt.Sprintf("$%d\r\n%s\r\n", len(text(i)), text(i)) {
			t.Fatalf("reply %d: %.20q, %v", i, reply, err)
		}
	}
	if rest, err := io.ReadAll(replies); err != nil || !strings.HasPrefix(string(rest), "-ERR Protocol error") {
		t.Errorf("the connection ended with %q, %v", rest, err)
	}
}
