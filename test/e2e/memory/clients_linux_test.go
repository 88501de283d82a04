//go:build integration && !portable

package memory

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// namesPerClient is just below the limit of WATCH.
const namesPerClient = 4000

// A crowd is clients with short, distinct names, which take many times their length in memory.
type crowd struct {
	limited
	names int
}

// join connects a client that sends a command with its names.
func (c *crowd) join(n *harness.Node, before, after string) *resptest.Conn {
	args := strings.Fields(before)
	for range namesPerClient {
		c.names++
		args = append(args, strconv.FormatInt(int64(c.names), 36))
	}
	conn := c.dial(n).conn
	c.must(conn.Send(resptest.Encode(append(args, strings.Fields(after)...)...)))
	return conn
}

// fill adds clients whose command has that many replies, and returns the first error reply.
func (c *crowd) fill(n *harness.Node, command string, replies int) string {
	for {
		conn := c.join(n, command, "")
		for range replies {
			r, err := resptest.Read(conn.In)
			c.must(err)
			if r.Kind == '-' {
				return r.Text
			}
		}
	}
}

// block adds blocked clients, and returns the first reply.
func (c *crowd) block(n *harness.Node, before, after string) string {
	v, ended := c.dial(n), make(chan string, 1)
	for len(ended) == 0 {
		conn := c.join(n, before, after)
		go func() {
			r, err := resptest.Read(conn.In)
			select {
			case ended <- fmt.Sprint(r.Text, " ", err):
			default:
			}
		}()
		v.want("*-1", "BLPOP", "no-jobs", "0.01") // a usual worker goes on
	}
	return <-ended
}

// The leader also holds the waits of its followers' clients.
func TestNamesOfManyConnections(t *testing.T) {
	c := crowd{limited: start(t, 512, 512, 512)}
	followers, leader := c.cluster.Followers()
	refused := func(reply string) {
		t.Helper()
		t.Log(c.names, "names:", reply)
		if c.names < 500_000 || !strings.HasPrefix(reply, "OOM") {
			t.FailNow()
		}
	}
	refused(c.fill(leader, "SUBSCRIBE", namesPerClient))
	refused(c.fill(leader, "PSUBSCRIBE", namesPerClient))
	refused(c.fill(leader, "WATCH", 1))
	refused(c.block(leader, "BLPOP", "0"))
	refused(c.block(followers[0], "XREAD BLOCK 0 STREAMS", strings.Repeat("0 ", namesPerClient)))
	refused(c.block(followers[0], "BLPOP", "0"))
	c.logPeaks("at the end")
	v := c.dial(leader)
	v.want("+OK", "WATCH", "new-jobs")
	v.want(":1", "RPUSH", "new-jobs", strings.Repeat("j", mib))
	v.want("$j", "LPOP", "new-jobs")
	v.want(":1", "RPUSH", "new-jobs", "j")
	c.dial(followers[1]).want("*2", strings.Fields("BRPOP A B C D E F G H I J K L M N O P Q new-jobs 0")...)
	v.want("*3", "SUBSCRIBE", "events")
}

func TestFunctionLibraries(t *testing.T) {
	l, padding := start(t, 512), strings.Repeat("v", 900_000)
	v := l.dial(l.cluster.Leader())
	const n = 600
	call := func(i int) []string { return []string{"FCALL", "f" + strconv.Itoa(i), "0"} }
	for i := range n {
		id := strconv.Itoa(i)
		v.want("$l", "FUNCTION", "LOAD", "#!lua name=l"+id+"\nlocal s = '"+padding+"' server.register_function('f"+id+"', function() return #s end)")
	}
	v.fill(n, call)
	v.want("-OOM", "FUNCTION", "LIST", "WITHCODE")
	l.restart()
	v = l.dial(l.cluster.Leader())
	v.want(":900000", call(0)...)
	v.want("*600", "FUNCTION", "LIST")
	v.want("+OK", "FUNCTION", "FLUSH")
}
