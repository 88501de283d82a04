package tlsbatch

import (
	"bytes"
	"crypto/tls"
	"io"
	"math/rand/v2"
	"net"
	"testing"

	"tercet.dev/tercet/internal/testing/testcert"
)

const chunk = 64 << 10

// counted counts the blocking writes to a socket.
type counted struct {
	*net.TCPConn
	writes int
}

func (c *counted) Write(p []byte) (int, error) {
	c.writes++
	return c.TCPConn.Write(p)
}

// connect returns the two ends of a connection whose handshake is complete.
func connect(t *testing.T) (w *Writer, socket *counted, client *tls.Conn) {
	ca := testcert.New(t, t.TempDir())
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dialled, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	socket = &counted{TCPConn: accepted.(*net.TCPConn)}
	server := tls.Server(Wrap(socket, chunk), &tls.Config{Certificates: []tls.Certificate{ca.Issue("s", "127.0.0.1").TLS}})
	client = tls.Client(Wrap(dialled, 0), &tls.Config{RootCAs: ca.Pool, ServerName: "127.0.0.1"})
	t.Cleanup(func() { server.Close(); client.Close() })
	shaken := make(chan error)
	go func() { shaken <- client.Handshake() }()
	if a, b := server.Handshake(), <-shaken; a != nil || b != nil {
		t.Fatal(a, b)
	}
	socket.writes = 0
	return NewWriter(server), socket, client
}

func randomBytes(n int) []byte {
	p := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(p)
	return p
}

func readAll(r io.Reader) <-chan []byte {
	all := make(chan []byte, 1)
	go func() {
		p, _ := io.ReadAll(r) // after an error, bytes are missing
		all <- p
	}()
	return all
}

func TestRecordsShareAWrite(t *testing.T) {
	w, socket, client := connect(t)
	sent, received := randomBytes(4*chunk), readAll(client)
	if n, err := w.Write(sent); n != len(sent) || err != nil || socket.writes != 4 {
		t.Errorf("%d bytes in %d writes: %v", n, socket.writes, err)
	}
	if err := w.conn.Close(); err != nil || !bytes.Equal(<-received, sent) {
		t.Errorf("the bytes differ, or closing failed: %v", err)
	}
}

func TestWriteContinuesATryWrite(t *testing.T) {
	for _, size := range []int{1, 1000, chunk} {
		w, socket, client := connect(t)
		if err := socket.SetWriteBuffer(4096); err != nil {
			t.Fatal(err)
		}
		all, at := randomBytes(8<<20), 0
		for w.TryWrite(all[at : at+size]) { // until the socket is full
			at += size
		}
		if socket.writes > 0 || w.TryWrite(all[at:at+size]) {
			t.Fatalf("%d blocking writes, or a second TryWrite succeeded", socket.writes)
		}
		received, end := readAll(client), at+size+100
		for _, p := range [][]byte{all[at : at+size/2], all[at+size/2 : end]} {
			if _, err := w.Write(p); err != nil {
				t.Fatal(err)
			}
		}
		w.conn.Close()
		if !bytes.Equal(<-received, all[:end]) {
			t.Errorf("the bytes differ with writes of %d", size)
		}
	}
}

func TestCloseWriteEndsTheStream(t *testing.T) {
	w, _, client := connect(t)
	if !w.TryWrite([]byte("last")) || w.CloseWrite() != nil {
		t.Fatal("an empty socket took nothing")
	}
	if got := <-readAll(client); string(got) != "last" {
		t.Errorf("read %q", got)
	}
}
