package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/bench"
)

// loadKeyspace writes a line's keys to a system, unless the system has them already. They stay until it stops.
func (r *runner) loadKeyspace(ctx context.Context, l line, system string) error {
	if r.keyspaces[system] >= l.Keyspace {
		return nil
	}
	w := bench.Workload{Topic: "keyspace", Publishers: 8, Batch: 1, Size: l.W.Size, Messages: l.Keyspace, Retention: time.Minute}
	return r.guarded(ctx, system, w, func(ctx context.Context, c cluster) error {
		addr, _, err := c.(respServer).respAddr(ctx, wayRESP)
		if err != nil {
			return err
		}
		d := &keyDriver{ctx: ctx, addr: addr, tls: c.credentials().tls, command: keysLoad, batch: 500, size: w.Size, written: new(atomic.Int64)}
		loaded, err := bench.Run(ctx, w, d, bench.Hooks{Progress: r.view.progress})
		if err != nil {
			return fmt.Errorf("loading the keyspace: %w", err)
		}
		r.keyspaces[system] = l.Keyspace
		r.view.note("  %s stored %s keys in %.1f s", system, countText(loaded.Messages), loaded.Elapsed.Seconds())
		return r.awaitIdle(ctx, c)
	})
}

// awaitIdle waits up to 10 s for a cluster's compactions and replication to end, so that they stay out of the next
// system's turn.
func (r *runner) awaitIdle(ctx context.Context, c cluster) error {
	const period, idleCores = 200 * time.Millisecond, 0.2
	for end := time.Now().Add(10 * time.Second); !r.smoke && ctx.Err() == nil && time.Now().Before(end); {
		meter, err := bench.StartMeter(c.pids())
		if err != nil {
			return err
		}
		time.Sleep(period)
		if cpu, err := meter.Stop(); err != nil || cpu.Servers().Seconds() < idleCores*period.Seconds() {
			return err
		}
	}
	return nil
}

// runKeyspace runs a line's SETs or GETs on the loaded keyspace. Each command counts as a message.
func runKeyspace(ctx context.Context, c cluster, l line, way string, hooks bench.Hooks) (*bench.Result, error) {
	addr, _, err := c.(respServer).respAddr(ctx, way)
	if err != nil {
		return nil, err
	}
	w := l.W
	w.Topic = "keyspace"
	return bench.Run(ctx, w, &keyspaceDriver{ctx: ctx, addr: addr, tls: c.credentials().tls, l: l}, hooks)
}

// keyspaceDriver sends pipelines of SET or GET for random keys with a minimal RESP client. With go-redis, the client
// would take more CPU time for a GET than Valkey does.
type keyspaceDriver struct {
	ctx  context.Context
	addr string
	tls  *tls.Config
	l    line
}

// Publisher implements bench.Driver.
func (d *keyspaceDriver) Publisher(int) (bench.Publisher, error) {
	conn, err := new(net.Dialer).DialContext(d.ctx, "tcp", d.addr)
	if err != nil {
		return nil, err
	}
	if d.tls != nil {
		conn = tls.Client(conn, d.tls)
	}
	return &keyspaceClient{Conn: conn, l: d.l, replies: bufio.NewReader(conn), random: newRandom(), value: make([]byte, d.l.W.Size)}, nil
}

// Consumer implements bench.Driver.
func (d *keyspaceDriver) Consumer(int, func([]byte)) (bench.Consumer, error) {
	return nil, errors.New("a key workload has no consumer groups")
}

type keyspaceClient struct {
	net.Conn
	l                   line
	replies             *bufio.Reader
	random              *rand.ChaCha8
	request, key, value []byte
}

// Publish implements bench.Publisher. It ignores the context. A GET of a missing key fails the whole pipeline.
func (c *keyspaceClient) Publish(context.Context, time.Time) (bench.Ack, error) {
	c.request = c.request[:0]
	for range c.l.W.Batch {
		c.key = strconv.AppendInt(append(c.key[:0], keyPrefix...), rand.Int64N(c.l.Keyspace), 10)
		if c.l.Keys == keysGet {
			c.request = appendBulk(append(c.request, "*2\r\n$3\r\nGET\r\n"...), c.key)
			continue
		}
		_, _ = c.random.Read(c.value) // never fails
		c.request = appendBulk(appendBulk(append(c.request, "*3\r\n$3\r\nSET\r\n"...), c.key), c.value)
	}
	if _, err := c.Write(c.request); err != nil {
		return bench.Ack{}, err
	}
	if err := readKeyReplies(c.replies, c.l.W.Batch); err != nil {
		return bench.Ack{}, err
	}
	return bench.Ack{Messages: c.l.W.Batch, Zones: -1}, nil
}

func appendBulk(b, s []byte) []byte {
	b = append(strconv.AppendInt(append(b, '$'), int64(len(s)), 10), "\r\n"...)
	return append(append(b, s...), "\r\n"...)
}

// readKeyReplies reads n replies to SET or GET. It fails unless each is a status or a value, but reads them all.
func readKeyReplies(r *bufio.Reader, n int) (failed error) {
	for range n {
		line, err := r.ReadSlice('\n')
		if err != nil {
			return err
		}
		if line[0] == '+' {
			continue
		}
		size, err := strconv.Atoi(string(bytes.TrimSpace(line[1:])))
		if err != nil || line[0] != '$' || size < 0 {
			failed = fmt.Errorf("unexpected reply %q", line)
		} else if _, err := r.Discard(size + len("\r\n")); err != nil {
			return err
		}
	}
	return failed
}
