//go:build !portable

package cost

import (
	"bytes"
	"fmt"
	"testing"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// A valkeyConn is a RESP2 client that sends each request in one write.
type valkeyConn struct{ conn *resptest.Conn }

func dialValkey(t *testing.T, n *harness.Node) *valkeyConn {
	return &valkeyConn{resptest.Dial(t, n.Valkey)}
}

// do pipelines a command the given number of times and returns the scalars of all replies, in order.
func (c *valkeyConn) do(times int, args ...string) (scalars []string, err error) {
	var add func(r resptest.Reply)
	add = func(r resptest.Reply) {
		if r.Kind == '-' || r.Null {
			err = fmt.Errorf("%s: unexpected reply %c%s", args[0], r.Kind, r.Text)
		} else if !r.IsAggregate() {
			scalars = append(scalars, r.Text)
		}
		for _, item := range r.Items {
			add(item)
		}
	}
	for err = c.conn.Send(bytes.Repeat(resptest.Encode(args...), times)); times > 0 && err == nil; times-- {
		var r resptest.Reply
		r, err = resptest.Read(c.conn.In)
		add(r)
	}
	return scalars, err
}
