// Package resptest is the tests' RESP client. It sends only what a test tells it to, and shares no
// code with the server's parser.
package resptest

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
)

// Reply is a RESP2 or RESP3 value.
type Reply struct {
	// Kind is the type byte.
	Kind byte
	// Text is a string's contents, and otherwise the rest of the first line.
	Text string
	// Null is set for each of the null values.
	Null bool
	// Items are an aggregate's elements, with a map's keys and values alternating. Attributes have
	// the value that they annotate as their last item.
	Items []Reply
}

// IsAggregate reports whether the reply is an array, set, map, push or attributes, and not null.
func (r Reply) IsAggregate() bool { return !r.Null && strings.IndexByte("*~%>|", r.Kind) >= 0 }

// Encode returns a command as an array of bulk strings.
func Encode(args ...string) []byte {
	b := fmt.Appendf(nil, "*%d\r\n", len(args))
	for _, arg := range args {
		b = append(append(fmt.Appendf(b, "$%d\r\n", len(arg)), arg...), "\r\n"...)
	}
	return b
}

// Read reads one value.
func Read(in *bufio.Reader) (Reply, error) { return read(in, io.Discard) }

// ReadRaw returns the bytes of one value, or after an error those that have arrived.
func ReadRaw(in *bufio.Reader) (string, error) {
	var raw strings.Builder
	_, err := read(in, &raw)
	return raw.String(), err
}

// ReadCommand reads what Encode wrote.
func ReadCommand(in *bufio.Reader) (args []string, err error) {
	r, err := Read(in)
	if err == nil && len(r.Items) == 0 {
		err = fmt.Errorf("%c%s is not a command", r.Kind, r.Text)
	}
	for _, item := range r.Items {
		args = append(args, item.Text)
	}
	return args, err
}

// read copies the bytes to raw, which cannot fail.
func read(in *bufio.Reader, raw io.Writer) (Reply, error) {
	line, err := in.ReadString('\n')
	_, _ = io.WriteString(raw, line)
	if err != nil {
		return Reply{}, err
	}
	r := Reply{Kind: line[0], Text: strings.TrimSuffix(line[1:], "\r\n"), Null: line[0] == '_'}
	bulk := strings.IndexByte("$=!", r.Kind) >= 0
	if !bulk && !r.IsAggregate() {
		return r, nil
	}
	n, err := strconv.Atoi(r.Text)
	switch r.Null = n < 0; {
	case err != nil || r.Null:
		return r, err
	case bulk:
		b := make([]byte, n+2)
		_, err = io.ReadFull(io.TeeReader(in, raw), b)
		r.Text = string(b[:n])
		return r, err
	case r.Kind == '%':
		n *= 2
	case r.Kind == '|':
		n = 2*n + 1
	}
	for range n {
		item, err := read(in, raw)
		if err != nil {
			return r, err
		}
		r.Items = append(r.Items, item)
	}
	return r, nil
}

// Conn is a connection to a server.
type Conn struct {
	net.Conn
	In *bufio.Reader
}

// Connect opens a connection with a deadline of testenv.Timeout, which each Send renews.
func Connect(addr string) (*Conn, error) {
	nc, err := net.DialTimeout("tcp", addr, 10*time.Second)
	if err != nil {
		return nil, err
	}
	return &Conn{nc, bufio.NewReader(nc)}, nc.SetDeadline(time.Now().Add(testenv.Timeout))
}

// Dial is Connect for a connection that must succeed, and is closed when the test ends.
func Dial(tb testing.TB, addr string) *Conn {
	tb.Helper()
	c, err := Connect(addr)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { c.Close() })
	return c
}

// Send writes encoded commands in one write.
func (c *Conn) Send(commands []byte) error {
	c.Conn.SetDeadline(time.Now().Add(testenv.Timeout))
	_, err := c.Write(commands)
	return err
}

// Do sends a command and reads its reply. An error reply is no error.
func (c *Conn) Do(args ...string) (Reply, error) {
	if err := c.Send(Encode(args...)); err != nil {
		return Reply{}, err
	}
	return Read(c.In)
}
