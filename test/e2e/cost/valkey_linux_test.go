package cost

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/test/harness"
)

// A valkeyConn is a RESP2 client that sends each request in one write.
type valkeyConn struct {
	conn net.Conn
	in   *bufio.Reader
}

func dialValkey(t *testing.T, n *harness.Node) *valkeyConn {
	t.Helper()
	conn, err := net.Dial("tcp", n.Valkey)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return &valkeyConn{conn, bufio.NewReader(conn)}
}

// do pipelines a command the given number of times and returns the scalars of all replies, in order.
func (c *valkeyConn) do(times int, args ...string) (scalars []string, err error) {
	var out resp.Buffer
	for range times {
		out.Array(len(args))
		for _, arg := range args {
			out.String(arg)
		}
	}
	c.conn.SetDeadline(time.Now().Add(harness.Patience(10 * time.Second)))
	if _, err := c.conn.Write(out.B); err != nil {
		return nil, err
	}
	for due := times; due > 0; due-- {
		line, err := c.in.ReadString('\n')
		if err != nil {
			return nil, err
		}
		kind, text := line[0], line[1:len(line)-2]
		n, _ := strconv.Atoi(text)
		switch {
		case kind == '-':
			return nil, errors.New(text)
		case kind == '+', kind == ':':
			scalars = append(scalars, text)
		case kind == '*' && n >= 0:
			due += n
		case kind == '$' && n >= 0:
			bulk := make([]byte, n+2)
			if _, err := io.ReadFull(c.in, bulk); err != nil {
				return nil, err
			}
			scalars = append(scalars, string(bulk[:n]))
		default:
			return nil, fmt.Errorf("%s: unexpected reply %q", args[0], line)
		}
	}
	return scalars, nil
}
