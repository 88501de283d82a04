package swarm

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// moveConnections takes a node away under the clients of a connector. The node returns while they still run, so that
// one that was frozen or cut off gets to the commands that it had received.
func (w *world) moveConnections(x args) {
	w.heal(nil)
	load := w.startConnected(fmt.Sprint("connected", w.played))
	defer load.finish()
	load.expectProgress()
	victim := args{"node": strconv.Itoa(slices.Index(w.cells[0].nodes, w.victims(x)[0]))}
	switch x["by"] {
	case "pause":
		w.pause(victim)
	case "partition":
		w.partition(victim)
	default:
		w.stop(w.victims(victim)[0], x["by"] == "stop")
	}
	load.expectProgress()
	w.heal(nil)
	load.expectProgress()
}

// A connectedLoad is clients that share a counter and a list through `tercet connect`, and never reconnect or retry.
type connectedLoad struct {
	w             *world
	counter, list string
	address       string
	connector     *harness.Process

	clients sync.WaitGroup
	done    atomic.Bool
	// clock orders the beginnings and ends of commands.
	clock atomic.Int64

	mu     sync.Mutex
	rounds [8]int
	// counts has the INCR that returned each number. pushes and pops are by element.
	counts, pushes, pops map[string]span
	failure              error
}

// A span is when a command was sent and when it was answered.
type span struct{ sent, answered int64 }

func (s span) precedes(other span) bool { return s.answered < other.sent }

func (w *world) startConnected(name string) *connectedLoad {
	l := &connectedLoad{
		w: w, counter: name + ":counter", list: name + ":list", address: harness.FreeAddr(w),
		counts: map[string]span{}, pushes: map[string]span{}, pops: map[string]span{},
	}
	var urls []string
	for _, n := range w.cells[0].nodes {
		urls = append(urls, "redis://"+n.Valkey)
	}
	dir := w.TempDir()
	l.connector = harness.StartProcess(w, filepath.Join(dir, "log"), dir, nil,
		harness.Binary(w), "connect", "--nodes", strings.Join(urls, ","), "--listen", l.address)
	for i := range l.rounds {
		l.clients.Go(func() { l.fail(l.run(i)) })
	}
	return l
}

func (l *connectedLoad) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failure = cmp.Or(l.failure, err)
}

func (l *connectedLoad) dial() (c *resptest.Conn, err error) {
	err = poll(healTime, func() (err error) {
		c, err = resptest.Connect(l.address)
		return err
	})
	return c, err
}

func (l *connectedLoad) run(client int) error {
	c, err := l.dial()
	if err != nil {
		return err
	}
	defer c.Close()
	for round := 0; !l.done.Load(); round++ {
		if err := l.round(c, fmt.Sprint(client, "/", round), client%2 == 1); err != nil {
			return err
		}
		l.mu.Lock()
		l.rounds[client]++
		l.mu.Unlock()
	}
	return nil
}

// round pops after it has pushed, so the list is never empty for a pop.
func (l *connectedLoad) round(c *resptest.Conn, element string, pipelined bool) error {
	commands := [][]string{{"INCR", l.counter}, {"RPUSH", l.list, element}, {"LPOP", l.list}}
	var sent int64
	for i, history := range []map[string]span{l.counts, l.pushes, l.pops} {
		var request []byte
		for j, command := range commands {
			if pipelined && i == 0 || !pipelined && i == j {
				sent, request = l.clock.Add(1), append(request, resptest.Encode(command...)...)
			}
		}
		if err := c.Send(request); err != nil {
			return err
		}
		reply, err := resptest.Read(c.In)
		if err != nil || reply.Kind == '-' || reply.Null {
			return errors.Join(fmt.Errorf("%s: %+v", commands[i], reply), err)
		}
		value := [...]string{reply.Text, element, reply.Text}[i]
		l.mu.Lock()
		_, repeated := history[value]
		history[value] = span{sent, l.clock.Add(1)}
		l.mu.Unlock()
		if repeated {
			return fmt.Errorf("%s has returned %s twice", commands[i], value)
		}
	}
	return nil
}

// expectProgress waits until each client has completed a round that it had not begun.
func (l *connectedLoad) expectProgress() {
	l.mu.Lock()
	before := l.rounds
	l.mu.Unlock()
	l.fail(poll(healTime, func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		for client, rounds := range l.rounds {
			if rounds < before[client]+2 && l.failure == nil {
				return fmt.Errorf("client %d has completed no round", client)
			}
		}
		return nil
	}))
}

func (l *connectedLoad) finish() {
	l.done.Store(true)
	l.clients.Wait()
	defer l.connector.Kill()
	l.w.checks.add("connector", len(l.counts))
	if err := cmp.Or(l.failure, l.checkCounter(), l.checkList(), l.removeKeys()); err != nil {
		l.w.report("connector", l.counter, "%v\n%s", err, l.connector.Log())
	}
}

// checkCounter accepts exactly the linearizable histories of increments.
func (l *connectedLoad) checkCounter() error {
	var latest span
	for n := 1; n <= len(l.counts); n++ {
		count, ok := l.counts[strconv.Itoa(n)]
		if !ok {
			return fmt.Errorf("none of %d increments has returned %d", len(l.counts), n)
		}
		if count.precedes(latest) {
			return fmt.Errorf("the counter was %d before it was lower", n)
		}
		latest.sent = max(latest.sent, count.sent)
	}
	return nil
}

// checkList accepts exactly the linearizable histories of a queue whose elements differ and are all popped.
func (l *connectedLoad) checkList() error {
	for element, push := range l.pushes {
		pop, ok := l.pops[element]
		if !ok || pop.precedes(push) {
			return fmt.Errorf("%s was not popped after its push", element)
		}
		for other, otherPop := range l.pops {
			if otherPop.precedes(pop) && push.precedes(l.pushes[other]) {
				return fmt.Errorf("%s has overtaken %s", other, element)
			}
		}
	}
	return nil
}

// removeKeys checks that no command has taken effect again after the last reply.
func (l *connectedLoad) removeKeys() error {
	c, err := l.dial()
	if err != nil {
		return err
	}
	defer c.Close()
	count, countErr := c.Do("GETDEL", l.counter)
	lists, listErr := c.Do("DEL", l.list)
	if err = errors.Join(countErr, listErr); err == nil && (count.Text != strconv.Itoa(len(l.counts)) || lists.Text != "0") {
		err = fmt.Errorf("after %d rounds, the counter is %q, and DEL of the list returns %q", len(l.counts), count.Text, lists.Text)
	}
	return err
}
