package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/wal/disk"
)

// floor is a stub queue that gives a lower bound on the cost of storing three durable copies. Its leader batches the writes of all
// clients, writes the batch while two followers do the same, and responds when all three have fsynced. It has no consensus and no
// store, and overwrites one file. A read costs no I/O and returns copies of the last message. It has one batch in flight and never
// waits for a batch to fill, so a system that does either can be faster.
type floor struct {
	as  string
	rtt time.Duration
}

func (f floor) name() string { return f.as }

func (floor) promise() string {
	return "fsynced on all three and forgotten. Acks and pops are fsynced too; reads come from memory"
}

func (floor) missing() string { return "" }

type floorCluster struct {
	servers
	leader string
}

func (f floor) start(ctx context.Context, h *host, dir string) (_ cluster, err error) {
	binary, err := os.Executable()
	if err != nil {
		return nil, err
	}
	ports, err := freePorts(3)
	if err != nil {
		return nil, err
	}
	var followers [2]string
	for i := range followers {
		if followers[i], err = h.link(loopback(ports[i]), f.rtt, nil); err != nil {
			return nil, err
		}
	}
	c := &floorCluster{servers{product: "floor, a stub"}, loopback(ports[2])}
	defer c.stopOnError(&err)
	for i, port := range ports {
		name, addr := fmt.Sprintf("floor%d", i+1), loopback(port)
		args := []string{"floor", addr}
		if addr == c.leader {
			args = append(args, followers[:]...)
		}
		p, err := h.start(filepath.Join(dir, name), name, nil, binary, args...)
		if err == nil {
			c.processes = append(c.processes, p)
			err = p.Await(ctx, "it listens", func() error { return dialable(addr) })
		}
		if err != nil {
			return nil, err
		}
	}
	return c, nil
}

func (c *floorCluster) run(ctx context.Context, w bench.Workload, _ string, hooks bench.Hooks) (*bench.Result, error) {
	return drive(ctx, w, &bench.RESPDriver{Addrs: []string{c.leader}, Workload: w}, hooks)
}

func (c *floorCluster) respAddr(context.Context, string) (string, int, error) {
	return c.leader, 0, nil
}

func (c *floorCluster) clean(context.Context, bench.Workload) error { return nil }

const (
	// floorLogBytes is the size of the fsync-only stub's log file, which is overwritten in a cycle.
	floorLogBytes = 256 << 20
	// floorBatchMax is the size at which the fsync-only stub's batch is full, so that further writes wait for the next.
	floorBatchMax = 2 << 20
)

// floorID is the stream ID, encoded as RESP, that the fsync-only stub returns for every entry.
const floorID = "$15\r\n1700000000000-0\r\n"

// floorServer runs one of the fsync-only stub's three processes. args are its address and, for the leader, the followers'.
func floorServer(args []string) error {
	if len(args) == 0 {
		return errors.New("tercet-peers floor ADDRESS [FOLLOWER FOLLOWER]")
	}
	log, err := openFloorLog("log")
	if err != nil {
		return err
	}
	serve := func(c net.Conn) error { return log.follow(c) }
	if len(args) > 1 {
		l := &floorLeader{log: log, batch: make([]byte, 4), topics: map[string]*floorTopic{}}
		l.more, l.room = sync.NewCond(&l.mu), sync.NewCond(&l.mu)
		for _, addr := range args[1:] {
			conn, err := net.Dial("tcp", addr)
			if err != nil {
				return err
			}
			l.followers = append(l.followers, conn)
		}
		serve = l.take
		go func() {
			fmt.Fprintln(os.Stderr, "floor:", l.run())
			os.Exit(1)
		}()
	}
	listener, err := net.Listen("tcp", args[0])
	if err != nil {
		return err
	}
	for {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		go func() {
			defer conn.Close()
			if err := serve(conn); err != nil && !errors.Is(err, io.EOF) {
				fmt.Fprintln(os.Stderr, "floor:", err)
			}
		}()
	}
}

// floorLog is a fixed-size file that is overwritten in a cycle.
type floorLog struct {
	file disk.File
	at   int64
	buf  []byte
}

func openFloorLog(name string) (*floorLog, error) {
	file, err := disk.OS().Create(name, disk.Direct)
	if err != nil {
		return nil, err
	}
	l := &floorLog{file: file, buf: disk.Aligned(2 * floorBatchMax)}
	for range floorLogBytes / len(l.buf) { // prefill, because overwriting existing blocks is fastest
		if err := l.write(l.buf); err != nil {
			return nil, err
		}
	}
	return l, nil
}

// write makes b durable.
func (l *floorLog) write(b []byte) error {
	n := disk.AlignUp(int64(len(b)))
	if int(n) > len(l.buf) {
		return fmt.Errorf("a batch of %d bytes is too large", len(b))
	}
	if l.at+n > floorLogBytes {
		l.at = 0
	}
	copy(l.buf, b)
	if _, err := l.file.WriteAt(l.buf[:n], l.at); err != nil {
		return err
	}
	l.at += n
	return l.file.Sync()
}

// follow runs a follower: it writes and fsyncs each batch from the leader, and then acknowledges it.
func (l *floorLog) follow(conn net.Conn) error {
	in := bufio.NewReaderSize(conn, 256<<10)
	var head [4]byte
	var batch []byte
	for {
		if _, err := io.ReadFull(in, head[:]); err != nil {
			return err
		}
		n := int(binary.LittleEndian.Uint32(head[:]))
		batch = slices.Grow(batch[:0], n)[:n]
		if _, err := io.ReadFull(in, batch); err != nil {
			return err
		}
		if err := l.write(batch); err != nil {
			return err
		}
		if _, err := conn.Write(head[:1]); err != nil {
			return err
		}
	}
}

// floorLeader is the leader of the fsync-only stub. It batches its clients' writes.
type floorLeader struct {
	log       *floorLog
	followers []net.Conn

	mu sync.Mutex
	// more is signalled when a write is added to the pending batch. room is signalled when that batch is handed off to be fsynced.
	more, room *sync.Cond
	batch      []byte // the next batch of writes; starts with room for its length prefix
	waiting    []floorClient
	topics     map[string]*floorTopic
}

// floorTopic counts a stream's entries, and how many each group has read.
type floorTopic struct {
	added int
	read  map[string]int
	last  []byte
	grown *sync.Cond
}

// topic returns a topic, creating it if necessary. The caller holds mu.
func (l *floorLeader) topic(name []byte) *floorTopic {
	if l.topics[string(name)] == nil {
		l.topics[string(name)] = &floorTopic{read: map[string]int{}, grown: sync.NewCond(&l.mu)}
	}
	return l.topics[string(name)]
}

// read returns the reply to the command XREADGROUP GROUP group consumer COUNT n BLOCK ms STREAMS topic >.
func (l *floorLeader) read(args [][]byte) []byte {
	count, _ := strconv.Atoi(string(args[5])) // no error check: the only client is this program
	group := string(args[2])
	l.mu.Lock()
	t := l.topic(args[9])
	for t.read[group] == t.added {
		t.grown.Wait()
	}
	count = min(count, t.added-t.read[group])
	t.read[group] += count
	entry := fmt.Appendf(nil, "*2\r\n%s*2\r\n$4\r\nbody\r\n$%d\r\n%s\r\n", floorID, len(t.last), t.last)
	l.mu.Unlock()
	return append(fmt.Appendf(nil, "*1\r\n*2\r\n$1\r\nt\r\n*%d\r\n", count), bytes.Repeat(entry, count)...)
}

// floorClient is a client connection whose n commands are in the next batch. It gets reply once for each when the batch has been
// fsynced.
type floorClient struct {
	conn  net.Conn
	n     int
	reply string
	// topic is the stream that the client's batched XADDs write to, and last is the message body of the last XADD.
	topic *floorTopic
	last  []byte
}

// take serves the RESP commands of one client connection. It assumes that pipelined commands are all of the same kind.
func (l *floorLeader) take(conn net.Conn) error {
	in := resp.NewReader(conn, nil)
	for {
		args, err := in.Next()
		if err != nil {
			return err
		}
		switch string(args[0]) {
		case "XADD":
			err = l.add(floorClient{conn: conn, reply: floorID}, args, in)
		case "XACK":
			err = l.add(floorClient{conn: conn, reply: fmt.Sprintf(":%d\r\n", len(args)-3)}, args, in)
		case "LPUSH":
			err = l.add(floorClient{conn: conn, reply: ":1\r\n"}, args, in)
		case "BRPOP":
			err = l.add(floorClient{conn: conn, reply: "*2\r\n$1\r\nk\r\n$1\r\nx\r\n"}, args, in)
		case "XREADGROUP":
			_, err = conn.Write(l.read(args))
		default:
			_, err = io.WriteString(conn, "+OK\r\n")
		}
		if err != nil {
			return err
		}
	}
}

// add appends a write command, and any pipelined commands that are already buffered, to the next batch.
func (l *floorLeader) add(c floorClient, args [][]byte, in *resp.Reader) (err error) {
	defer l.more.Signal()
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.batch) >= floorBatchMax {
		l.room.Wait()
	}
	if c.reply == floorID {
		c.topic = l.topic(args[1])
	}
	for ; len(args) > 0 && err == nil; args, err = in.Buffer() {
		from := len(l.batch)
		l.batch = append(l.batch, args[len(args)-1]...)
		c.n, c.last = c.n+1, l.batch[from:]
	}
	l.waiting = append(l.waiting, c)
	return err
}

// run syncs one batch at a time on all three processes, then replies to its clients.
func (l *floorLeader) run() error {
	var batch []byte
	var waiting []floorClient
	var said [1]byte
	for {
		l.mu.Lock()
		for len(l.waiting) == 0 {
			l.more.Wait()
		}
		batch, l.batch = l.batch, slices.Grow(batch[:0], 4)[:4]
		waiting, l.waiting = l.waiting, waiting[:0]
		l.mu.Unlock()
		l.room.Broadcast()
		binary.LittleEndian.PutUint32(batch, uint32(len(batch)-4))
		for _, f := range l.followers {
			if _, err := f.Write(batch); err != nil {
				return err
			}
		}
		if err := l.log.write(batch[4:]); err != nil {
			return err
		}
		for _, f := range l.followers {
			if _, err := io.ReadFull(f, said[:]); err != nil {
				return err
			}
		}
		l.mu.Lock()
		for _, c := range waiting {
			if t := c.topic; t != nil {
				t.added, t.last = t.added+c.n, append(t.last[:0], c.last...)
				t.grown.Broadcast()
			}
		}
		l.mu.Unlock()
		for _, c := range waiting {
			_, _ = io.WriteString(c.conn, strings.Repeat(c.reply, c.n)) // fails only if the client has disconnected
		}
	}
}
