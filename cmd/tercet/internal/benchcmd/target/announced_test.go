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

// A mockServer answers INFO with a text and SENTINEL from a table, and records its commands.
type mockServer struct {
	net.Listener
	mu       sync.Mutex
	commands []string
}

func startMock(t *testing.T, info string, sentinel map[string][]string) *mockServer {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	m := &mockServer{Listener: l}
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go m.serve(conn, info, sentinel)
		}
	}()
	return m
}

func (m *mockServer) serve(conn net.Conn, info string, sentinel map[string][]string) {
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
		case "SENTINEL":
			conn.Write(resptest.Encode(sentinel[args[1]]...))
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
	replica := startMock(t, "role:slave\nmaster_link_status:up", nil)
	host, port, _ := net.SplitHostPort(replica.Addr().String())
	primary := startMock(t, "role:master\nconnected_slaves:1\nslave0:ip="+host+",port="+port, nil)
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

func TestServersThatASentinelListsGetNoPasswordInClearText(t *testing.T) {
	entry := func(m *mockServer) []string {
		host, port, _ := net.SplitHostPort(m.Addr().String())
		return []string{"name", "m", "ip", host, "port", port}
	}
	replica, other := startMock(t, "role:slave\nmaster_link_status:up", nil), startMock(t, "redis_mode:sentinel", nil)
	r := entry(replica)
	primary := startMock(t, "role:master\nconnected_slaves:1\nslave0:ip="+r[3]+",port="+r[5], nil)
	p := entry(primary)
	sentinel := startMock(t, "redis_mode:sentinel",
		map[string][]string{"MASTERS": p, "GET-MASTER-ADDR-BY-NAME": {p[3], p[5]}, "REPLICAS": r, "SENTINELS": entry(other)})
	v := NewValkey([]string{sentinel.Addr().String()}, bench.Login{Password: "secret"})
	if err := v.Open(t.Context(), "key"); err != nil {
		t.Fatal(err)
	}
	sentinel.Close()
	if _, err := v.locator.askAll(t.Context()); err == nil {
		t.Error("the other sentinel knows no primary")
	}
	for m, trusted := range map[*mockServer]bool{sentinel: true, primary: true, replica: false, other: false} {
		if got := m.received(); got == "" || strings.Contains(got, "secret") != trusted {
			t.Errorf("a server that is trusted: %t, got:\n%s", trusted, got)
		}
	}
}
