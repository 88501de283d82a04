package swarm

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// These actions check that Valkey commands are linearizable through every node. A step stops at its
// first error.

// readTimeout is short because a node that is cut off need not reply.
const readTimeout = time.Second

// A line is a connection that, unlike a session, never reconnects.
type line struct {
	*resptest.Conn
	node string
}

// withLines connects to each running node of the first cell, beginning with the step's.
func (a *app) withLines(f func(lines []line)) {
	nodes := a.w.cells[0].nodes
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
		a.unlocked(func() { f(lines) })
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
	a.withKey(x, func(k *key, lines []line) {
		key := k.name
		for want := k.value + 1; want <= k.value+count(x); want++ {
			if lines[0].do(requestTimeout, []string{"SET", key, fmt.Sprint(want)}) == nil {
				return
			}
			var reading sync.WaitGroup
			for _, l := range lines {
				reading.Go(func() {
					if got, ok := l.get(x["by"], key); a.applies("stale", ok) && got != want {
						a.violate("stale", "%s returns %d for %s after %s confirmed %d", l.node, got, key, lines[0].node, want)
					}
				})
			}
			reading.Wait()
		}
		k.confirm(content{value: k.value + count(x)})
	})
}

// expire reads a key at each node in turn while it expires. It must not be missing early, or be there
// after any node has missed it.
func (a *app) expire(x args) {
	a.withKey(x, func(k *key, lines []line) {
		key := k.name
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
					a.applies("expiry", missedBy != "")
					missedBy = l.node
				case missedBy != "":
					a.violate("expiry", "%s returns %s after it has expired at %s", l.node, key, missedBy)
				}
			}
		}
		if missedBy != "" {
			k.confirm(content{})
		}
	})
}

// pipeline sends a mix of commands that change, read and publish a number and its expiry, which must run in order.
func (a *app) pipeline(x args) {
	a.withKey(x, func(k *key, lines []line) {
		key := k.name
		rng := harness.Rand(uint64(x.int("via")), key)
		var commands [][]string
		var wanted []content
		now, announced := k.content, 0
		// A channel of its own keeps a late message of an earlier step from the subscriber.
		channel := fmt.Sprint(key, ":", a.clock.now().real)
		name, repeats := "", 0
		for range count(x) {
			repeats--
			if repeats < 0 {
				name, repeats = pick(rng, strings.Split(x["mix"], ",")), rng.IntN(max(1, x.int("repeat")))
			}
			commands = append(commands, now.command(name, key, channel))
			wanted = append(wanted, now)
			if name == "EVAL" || name == "PUBLISH" {
				announced++
			}
		}
		var listening sync.WaitGroup
		var disorder error
		if len(lines) == 3 && !strings.Contains(x["mix"], "DEL") && lines[1].do(readTimeout, []string{"SUBSCRIBE", channel}) != nil {
			listening.Go(func() { disorder = listen(lines[1], lines[2], key, announced) })
		}
		replies := lines[0].do(requestTimeout, commands...)
		if len(replies) == len(commands) {
			k.confirm(now)
		}
		for i, reply := range replies {
			name, got, want := commands[i][0], numberIn(reply), wanted[i].value
			if name == "TTL" {
				got, want = inAges(got), wanted[i].ages
			}
			if a.applies("pipeline", slices.Contains([]string{"GET", "INCR", "EVAL", "TTL"}, name)) && got != want {
				a.violate("pipeline", "%s gives %q, want %+v, for the last of %.12s", lines[0].node, reply.Text, wanted[i], commands[:i+1])
				k.doubt()
				break
			}
		}
		listening.Wait()
		if disorder != nil && len(replies) == len(commands) {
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
