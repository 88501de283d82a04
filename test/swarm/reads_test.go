package swarm

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/internal/resptest"
	"tercet.dev/tercet/test/harness"
)

// These actions check that Valkey commands are linearizable through every node. Each step has a key
// of its own and stops at an error, so no unknown outcome affects a later check.

// readTimeout is short because a node that is cut off need not reply.
const readTimeout = time.Second

// A line is a connection that, unlike a session, never reconnects.
type line struct {
	*resptest.Conn
	node string
}

// withLines connects to each running node of the first cell, beginning with the step's.
func (a *app) withLines(f func(key string, lines []line)) {
	a.keys++
	key, nodes := fmt.Sprint(a.topic, ":key:", a.keys), a.w.cells[0].nodes
	var lines []line
	for i := range nodes {
		if n := nodes[(a.via+i)%len(nodes)]; n.Alive() {
			if c, err := resptest.Connect(n.Valkey); err == nil {
				defer c.Close()
				lines = append(lines, line{c, n.ID})
			}
		}
	}
	if lines != nil {
		a.unlocked(func() { f(key, lines) })
	}
}

// do sends commands in one write, and returns the replies before the first error, which closes the line.
func (l line) do(timeout time.Duration, commands ...[]string) (replies []resptest.Reply) {
	var data []byte
	for _, command := range commands {
		data = append(data, resptest.Encode(command...)...)
	}
	l.Send(data)
	l.SetDeadline(time.Now().Add(timeout))
	for range commands {
		reply, err := resptest.Read(l.In)
		if err != nil || reply.Kind == '-' {
			l.Close()
			break
		}
		replies = append(replies, reply)
	}
	return replies
}

// get reads a number, which is 0 for a missing key.
func (l line) get(by, key string) (n int, ok bool) {
	commands := [][]string{{"GET", key}}
	switch by {
	case "MGET":
		commands = [][]string{{"MGET", key}}
	case "EVAL", "EVAL_RO":
		commands = [][]string{{by, "return redis.call('GET', KEYS[1])", "1", key}}
	case "MULTI":
		commands = [][]string{{"MULTI"}, {"GET", key}, {"EXEC"}}
	}
	replies := l.do(readTimeout, commands...)
	if len(replies) < len(commands) {
		return 0, false
	}
	return numberIn(replies[len(replies)-1]), true
}

// numberIn returns the number in a reply, or in its last item.
func numberIn(r resptest.Reply) int {
	if len(r.Items) > 0 {
		r = r.Items[len(r.Items)-1]
	}
	n, _ := strconv.Atoi(r.Text)
	return max(n, 0)
}

// overwrite reads a key at all nodes at once after each write.
func (a *app) overwrite(x args) {
	a.withLines(func(key string, lines []line) {
		for want := 1; want <= count(x); want++ {
			if lines[0].do(requestTimeout, []string{"SET", key, fmt.Sprint(want)}) == nil {
				return
			}
			var reading sync.WaitGroup
			for _, l := range lines {
				reading.Go(func() {
					if got, ok := l.get(x["by"], key); ok && got != want {
						a.violate("stale", "%s returns %d for %s after %s confirmed %d", l.node, got, key, lines[0].node, want)
					}
				})
			}
			reading.Wait()
		}
	})
}

// expire reads a key at each node in turn while it expires. It must not be missing early, or be there
// after any node has missed it.
func (a *app) expire(x args) {
	a.withLines(func(key string, lines []line) {
		ttl, sent := time.Duration(max(1, x.int("ms")))*time.Millisecond, a.clock.now()
		if lines[0].do(requestTimeout, []string{"SET", key, "1", "PX", fmt.Sprint(ttl.Milliseconds())}) == nil {
			return
		}
		missedBy := ""
		for end, last := time.Now().Add(ttl+readTimeout), false; !last; time.Sleep(ttl / 8) {
			last = missedBy != "" || passed(end)
			for _, l := range lines {
				switch got, ok := l.get(x["by"], key); {
				case !ok:
				case got == 0 && a.clock.atMost(sent) < ttl:
					a.violate("stale", "%s lacks %s before its expiry", l.node, key)
				case got == 0:
					missedBy = l.node
				case missedBy != "":
					a.violate("expiry", "%s returns %s after it has expired at %s", l.node, key, missedBy)
				}
			}
		}
	})
}

// pipeline sends a mix of commands that raise, read and publish a number, which must run in order.
func (a *app) pipeline(x args) {
	a.withLines(func(key string, lines []line) {
		rng := harness.Rand(uint64(x.int("via")), key)
		var commands [][]string
		var values []int
		value, announced := 0, 0
		for range count(x) {
			command := []string{"GET", key}
			switch name := pick(rng, strings.Split(x["mix"], ",")); name {
			case "SET":
				value += 1000
				command = []string{name, key, fmt.Sprint(value)}
			case "INCR":
				value++
				command = []string{name, key}
			case "EVAL":
				value, announced = value+1, announced+1
				command = []string{name, "local n = redis.call('INCR', KEYS[1]) redis.call('PUBLISH', KEYS[1], n) return n", "1", key}
			case "PUBLISH":
				announced++
				command = []string{name, key, fmt.Sprint(value)}
			}
			commands, values = append(commands, command), append(values, value)
		}
		var listening sync.WaitGroup
		var disorder error
		if len(lines) == 3 && lines[1].do(readTimeout, []string{"SUBSCRIBE", key}) != nil {
			listening.Go(func() { disorder = listen(lines[1], lines[2], key, announced) })
		}
		replies := lines[0].do(requestTimeout, commands...)
		for i, reply := range replies {
			if name := commands[i][0]; name != "SET" && name != "PUBLISH" && numberIn(reply) != values[i] {
				a.violate("pipeline", "%s gives %q, want %d, for the last of %.12s", lines[0].node, reply.Text, values[i], commands[:i+1])
				break
			}
		}
		if listening.Wait(); disorder != nil && len(replies) == len(commands) {
			a.violate("pipeline", "%v; %s got %.12s", disorder, lines[0].node, commands)
		}
	})
}

// listen checks that the numbers on a channel never fall, and that the key has reached each of them.
// Messages may be missing.
func listen(subscriber, reader line, key string, count int) error {
	previous := 0
	for range count {
		message, err := resptest.Read(subscriber.In)
		if err != nil {
			break
		}
		n := numberIn(message)
		if n < previous {
			return fmt.Errorf("a subscriber at %s got %d after %d", subscriber.node, n, previous)
		}
		if got, ok := reader.get("", key); ok && got < n {
			return fmt.Errorf("%s returns %d after a subscriber got %d", reader.node, got, n)
		}
		previous = n
	}
	return nil
}
