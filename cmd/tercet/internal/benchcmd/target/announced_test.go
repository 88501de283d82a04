package target

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/testing/resptest"
)

// A mockServer answers INFO with a text, and records its commands.
type mockServer struct {
	net.Listener
	mu       sync.Mutex
	commands []string
}

func startMock(t *testing.T, info string) *mockServer {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	m := &mockServer{Listener: l}
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go m.serve(conn, info)
		}
	}()
	return m
}

func (m *mockServer) serve(conn net.Conn, info string) {
	defer conn.Close()
	in := bufio.NewReader(conn)
	for args, err := resptest.ReadCommand(in); err == nil; args, err = resptest.ReadCommand(in) {
		m.mu.Lock()
		m.commands = append(m.commands, strings.Join(args, " "))
		m.mu.Unlock()
		switch args[0] {
		case "INFO":
			fmt.Fprintf(conn, "$%d\r\n%s\r\n", len(info), info)
		case "CONFIG":
			conn.Write(resptest.Encode(args[2], "no"))
		default:
			fmt.Fprint(conn, "+OK\r\n")
		}
	}
}

func (m *mockServer) received() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return strings.Join(m.commands, "\n")
}

func TestAnnouncedReplicaGetsNoPasswordInClearText(t *testing.T) {
	replica := startMock(t, "role:slave\nmaster_link_status:up")
	host, port, _ := net.SplitHostPort(replica.Addr().String())
	primary := startMock(t, "role:master\nconnected_slaves:1\nslave0:ip="+host+",port="+port)
	if err := NewValkey([]string{primary.Addr().String()}, bench.Login{Password: "secret"}).Open(t.Context(), "key"); err != nil {
		t.Fatal(err)
	}
	if got := primary.received(); !strings.Contains(got, "secret") {
		t.Errorf("the primary got:\n%s", got)
	}
	if got := replica.received(); !strings.Contains(got, "INFO") || strings.Contains(got, "secret") {
		t.Errorf("the replica got:\n%s", got)
	}
}
