package compat

import (
	"bufio"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// conn is a client that does nothing of its own accord: what a test sends is what goes out.
type conn struct {
	nc net.Conn
	r  *bufio.Reader
}

// patience bounds every reply, against hanging.
const patience = 2 * time.Minute

func connect(addr string) (*conn, error) {
	c, err := resptest.Connect(addr)
	if err != nil {
		return nil, err
	}
	return &conn{c.Conn, c.In}, nil
}

func dial(t *testing.T, addr string) *conn {
	t.Helper()
	c := resptest.Dial(t, addr)
	return &conn{c.Conn, c.In}
}

func encode(args ...string) string { return string(resptest.Encode(args...)) }

// send writes commands, words separated by blanks, without waiting.
func (c *conn) send(commands ...string) error {
	var b strings.Builder
	for _, line := range commands {
		b.WriteString(encode(strings.Fields(line)...))
	}
	_, err := io.WriteString(c.nc, b.String())
	return err
}

// reply reads one reply as text: lists in brackets, errors with their minus.
func (c *conn) reply() (string, error) {
	r, err := resptest.Read(c.r)
	return replyText(r), err
}

func replyText(r resptest.Reply) string {
	switch {
	case r.Null:
		return "nil"
	case r.Kind == '-':
		return "-" + r.Text
	case !r.IsAggregate():
		return r.Text
	}
	var parts []string
	for _, item := range r.Items {
		parts = append(parts, replyText(item))
	}
	return "[" + strings.Join(parts, " ") + "]"
}

// do sends one command and returns its reply.
func (c *conn) do(line string) (string, error) {
	if err := c.nc.SetDeadline(time.Now().Add(patience)); err != nil {
		return "", err
	}
	if err := c.send(line); err != nil {
		return "", err
	}
	return c.reply()
}

// must is do, and fails the test.
func (c *conn) must(t *testing.T, line string) string {
	t.Helper()
	got, err := c.do(line)
	if err != nil || strings.HasPrefix(got, "-") {
		t.Fatalf("%s: %s, %v", line, got, err)
	}
	return got
}

// settled repeats a command that changes nothing when repeated until an election is over.
func settled(t *testing.T, addr, line string) (got string) {
	t.Helper()
	testenv.Until(t, line, func() error {
		c, err := connect(addr)
		if err != nil {
			return err
		}
		defer c.nc.Close()
		got, err = c.do(line)
		if strings.HasPrefix(got, "-") {
			return errors.New(got)
		}
		return err
	})
	return got
}
