package main

import (
	"bufio"
	"context"
	"errors"
	"net"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
)

// The list workloads: what each client sends in a loop.
const (
	listPush      = "push"      // each client sends LPUSH in a loop
	listAlternate = "alternate" // each client alternates LPUSH and BRPOP
	listWorkers   = "workers"   // half of the clients LPUSH, the others BRPOP
)

type respServer interface {
	// respAddr returns the server address for the client type way, and the number of replicas that a client must WAIT for after a write.
	respAddr(ctx context.Context, way string) (addr string, replicas int, err error)
}

// runList runs a list workload on the key w.Topic, and deletes the key. Each push and each successful pop counts as a message.
func runList(ctx context.Context, c cluster, l line, w bench.Workload, way string, hooks bench.Hooks) (*bench.Result, error) {
	addr, replicas, err := c.(respServer).respAddr(ctx, way)
	if err != nil {
		return nil, err
	}
	if l.NoWait {
		replicas = 0
	}
	res, err := bench.Run(ctx, w, &listDriver{ctx: ctx, addr: addr, replicas: replicas, mode: l.List, w: w}, hooks)
	_, deleted := redisCommand(ctx, addr, "UNLINK", w.Topic)
	return res, errors.Join(err, deleted)
}

type listDriver struct {
	ctx        context.Context
	addr, mode string
	replicas   int
	w          bench.Workload
}

// Publisher implements bench.Driver.
func (d *listDriver) Publisher(i int) (bench.Publisher, error) {
	conn, err := new(net.Dialer).DialContext(d.ctx, "tcp", d.addr)
	if err != nil {
		return nil, err
	}
	var wait string
	if d.replicas > 0 {
		wait = respCommand("WAIT", strconv.Itoa(d.replicas), "0")
	}
	c := &listClient{Conn: conn, replies: bufio.NewReader(conn), waits: d.replicas > 0, commands: [][]byte{
		[]byte(respCommand("LPUSH", d.w.Topic, strings.Repeat("x", d.w.Size)) + wait), []byte(respCommand("BRPOP", d.w.Topic, "0.2") + wait),
	}}
	switch d.mode {
	case listPush:
		c.commands = c.commands[:1]
	case listWorkers:
		c.commands = c.commands[i%2 : i%2+1]
	}
	return c, nil
}

// Consumer implements bench.Driver.
func (d *listDriver) Consumer(int, func([]byte)) (bench.Consumer, error) {
	return nil, errors.New("a list workload has no consumer groups")
}

type listClient struct {
	net.Conn
	replies  *bufio.Reader
	commands [][]byte
	sent     int
	waits    bool
}

// Publish implements bench.Publisher. It ignores the context; BRPOP's timeout limits how long it can outlast the run.
func (c *listClient) Publish(context.Context, time.Time) (ack bench.Ack, err error) {
	if _, err := c.Write(c.commands[c.sent%len(c.commands)]); err != nil {
		return ack, err
	}
	c.sent++
	served, err := readListReply(c.replies)
	if c.waits {
		_, waited := readListReply(c.replies)
		err = errors.Join(err, waited)
	}
	if served {
		ack.Messages = 1
	}
	return ack, err
}

// readListReply reads an integer, a null array, or BRPOP's key and element, which hold no line ends. It reports false for null.
func readListReply(r *bufio.Reader) (served bool, err error) {
	line, err := r.ReadSlice('\n')
	switch {
	case err != nil:
		return false, err
	case line[0] == '-':
		return false, errors.New(strings.TrimSpace(string(line)))
	case line[0] == ':' || line[1] == '-':
		return line[0] == ':', nil
	}
	for i := 0; i < 4 && err == nil; i++ {
		_, err = r.ReadSlice('\n')
	}
	return true, err
}
