package compat

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// noise is a value that differs from place to place; text tells whether it is UTF-8.
func noise(seed byte, n int, text bool) string {
	b := make([]byte, n)
	rand.NewChaCha8([32]byte{seed}).Read(b)
	if text {
		for i := range b {
			b[i] = ' ' + b[i]%90
		}
	}
	return string(b)
}

func bulk(s string) string { return fmt.Sprintf("$%d|%s", len(s), s) }

// short tells replies of megabytes apart without printing them.
func short(s string) string {
	if len(s) <= 300 {
		return s
	}
	return fmt.Sprintf("%q … %q (%d bytes)", s[:100], s[len(s)-100:], len(s))
}

func (c *client) wantLarge(what, got, want string) {
	c.t.Helper()
	// reply writes | for each CR LF, in values too.
	want = strings.ReplaceAll(want, "\r\n", "|")
	if got != want {
		c.t.Errorf("%s\n got %s\nwant %s", what, short(got), short(want))
	}
}

// openUploads is how many uploads the cluster knows of.
func openUploads(nodes []*raft.Node) (n int) {
	for _, node := range nodes {
		n = max(n, node.Totals().Uploads)
	}
	return n
}

// TestLargeEntries: entries far above what one entry of the log holds are added through every node, and each command that
// gives entries gives them whole, in its place in a pipeline.
func TestLargeEntries(t *testing.T) {
	testenv.Integration(t)
	nodes := nodetest.Start(t, 3)
	var clients [3]*client
	for i, n := range nodes {
		_, addr := start(t, Options{Backend: n})
		clients[i] = dial(t, addr)
	}
	values := []string{noise(1, 5<<20, true), noise(2, 4<<20+1, false), "small", noise(3, limits.FieldsBytesMax-100, true), noise(4, limits.FieldsBytesMax+1, true)}
	all := fmt.Sprintf("*%d", len(values))
	var entries []string
	for i, v := range values {
		id := fmt.Sprintf("%d-1", i+1)
		entries = append(entries, fmt.Sprintf("*2|%s|*2|$1|f|%s", bulk(id), bulk(v)))
		all += "|" + entries[i]
		clients[i%3].wantLarge("XADD", clients[i%3].do("XADD", "k", id, "f", v), bulk(id))
	}
	readers := clients[:]
	if testing.Short() { // the race detector makes copies of this size slow
		readers = readers[:1]
	}
	for i, c := range readers {
		c.want("XLEN k", fmt.Sprintf(":%d", len(values)))
		for k, e := range entries {
			id := fmt.Sprintf("%d-1", k+1)
			c.wantLarge("XRANGE", c.do("XRANGE", "k", id, id), "*1|"+e)
		}
		c.wantLarge("XREAD", c.do("XREAD", "COUNT", "2", "STREAMS", "k", "0"), "*1|*2|$1|k|*2|"+entries[0]+"|"+entries[1])
		c.wantLarge("XREAD +", c.do("XREAD", "STREAMS", "k", "+"), "*1|*2|$1|k|*1|"+entries[4])
		group := fmt.Sprint("g", i)
		c.do("XGROUP", "CREATE", "k", group, "0")
		var pipeline bytes.Buffer
		for range entries {
			pipeline.Write(encodeCommand("XREADGROUP", "GROUP", group, "c", "COUNT", "1", "STREAMS", "k", ">"))
			pipeline.Write(encodeCommand("PING"))
		}
		c.raw(pipeline.String())
		for _, e := range entries {
			c.wantLarge("XREADGROUP", c.reply(), "*1|*2|$1|k|*1|"+e)
			c.wantLarge("PING", c.reply(), "+PONG")
		}
		c.wantLarge("history", c.do("XREADGROUP", "GROUP", group, "c", "COUNT", "1", "STREAMS", "k", "1-1"), "*1|*2|$1|k|*1|"+entries[1])
		c.wantLarge("XCLAIM", c.do("XCLAIM", "k", group, "d", "0", "1-1"), "*1|"+entries[0])
		c.wantLarge("XAUTOCLAIM", c.do("XAUTOCLAIM", "k", group, "d", "0", "5", "COUNT", "1"), "*3|$3|0-0|*1|"+entries[4]+"|*0")
		c.send("XREADGROUP", "GROUP", group, "c", "BLOCK", "0", "STREAMS", "k", ">")
		other := clients[(i+1)%3]
		id := fmt.Sprintf("%d-1", 10+i)
		other.wantLarge("XADD", other.do("XADD", "k", id, "f", values[0]), bulk(id))
		c.wantLarge("a read that waited", c.reply(), "*1|*2|$1|k|*1|"+strings.Replace(entries[0], "$3|1-1", bulk(id), 1))
		other.want("XDEL k "+id, ":1")
	}
	c := clients[0]
	c.want("SET str x", "+OK")
	c.wantLarge("another type", c.do("XADD", "str", "*", "f", values[0]), "-"+render.ErrWrongType)
	c.wantLarge("an ID that is too low", c.do("XADD", "k", "1-1", "f", values[0]), "-ERR The ID specified in XADD is equal or smaller than the target stream top item")
	c.wantLarge("no stream", c.do("XADD", "none", "NOMKSTREAM", "*", "f", values[0]), "$-1")
	c.want("EXISTS none", ":0")
	if !testing.Short() {
		c.wantLarge("too large", c.do("XADD", "k", "*", "f", noise(1, limits.StreamEntryBytesMax/2, true), "g", noise(1, limits.StreamEntryBytesMax/2, true)), "-ERR Elements are too large to be stored")
	}
	once := c.do("XADD", "once", "IDMP", "p", "1", "*", "f", values[0])
	c.wantLarge("once more", c.do("XADD", "once", "IDMP", "p", "1", "*", "f", values[0]), once)
	waitFor(t, "all uploads to have ended", func() bool { return openUploads(nodes) == 0 })
}

// TestLongRange: whoever pages through a stream is given as many entries as asked for, though the engine gives fewer at a time.
func TestLongRange(t *testing.T) {
	s, addr := nodeServer(t)
	c := dial(t, addr)
	value := noise(1, 3<<18, true)
	var entries []string
	for i := range 8 {
		id := fmt.Sprintf("%d-1", i+1)
		entries = append(entries, fmt.Sprintf("*2|%s|*2|$1|f|%s", bulk(id), bulk(value)))
		c.wantLarge("XADD", c.do("XADD", "k", id, "f", value), bulk(id))
	}
	want := "*7|" + strings.Join(entries[:7], "|")
	c.wantLarge("XRANGE", c.do("XRANGE", "k", "-", "+", "COUNT", "7"), want)
	c.raw("XADD other 1-1 f v\r\nXRANGE k - + COUNT 7\r\n")
	c.wantLarge("XADD before it", c.reply(), "$3|1-1")
	c.wantLarge("XRANGE behind a write", c.reply(), want)
	c.want("MULTI", "+OK")
	c.want("XRANGE k - +", "+QUEUED")
	c.want("DEL other", "+QUEUED")
	c.want("EXEC", "-EXECABORT Transaction discarded because of: the replies of the reads before a write would be too large, use COUNT or a narrower range")
	slices.Reverse(entries)
	want = "*8|" + strings.Join(entries, "|")
	c.wantLarge("XREVRANGE", c.do("XREVRANGE", "k", "+", "-"), want)
	const noRoom = "-ERR the reply would be too large, use COUNT or a narrower range"
	c.want("MULTI", "+OK")
	c.want("XRANGE k - +", "+QUEUED")
	c.wantLarge("XRANGE in a transaction", c.do("EXEC"), "*1|"+noRoom)
	_, addr = start(t, Options{Backend: s.backend, Limits: Limits{OutputBytes: 16 << 20}})
	c.wantLarge("a range with a low output limit", dial(t, addr).do("XREVRANGE", "k", "+", "-", "COUNT", "9"), want)
	c.check([][2]string{{"MULTI", "+OK"}, {"XRANGE k - + COUNT 7", "+QUEUED"}, {"EXEC", "*1|" + noRoom},
		{"XINFO STREAM k FULL", "-ERR the reply would be too large, use a smaller COUNT"}})
	slices.Reverse(entries)
	read := "|*2|$1|k|*8|" + strings.Join(entries, "|")
	c.wantLarge("XREAD", c.do("XREAD", "STREAMS", "k", "k", "0", "0"), "*2"+read+read)
	c.raw("XADD other 1-2 f v\r\nXREVRANGE k + -\r\nDEL k\r\n")
	c.wantLarge("XADD before it", c.reply(), "$3|1-2")
	c.wantLarge("XREVRANGE before DEL", c.reply(), want)
	c.wantLarge("DEL", c.reply(), ":1")
}

// TestLargeTransaction: a transaction of many megabytes is one small entry of the log; one that fails leaves no upload.
func TestLargeTransaction(t *testing.T) {
	nodes := nodetest.Start(t, 1)
	s, addr := start(t, Options{Backend: nodes[0]})
	c, other := dial(t, addr), dial(t, addr)
	value := noise(1, 6<<20, false)
	medium := noise(2, 1<<20, true)
	queue := func() {
		t.Helper()
		c.want("MULTI", "+OK")
		for i := range 8 {
			v := medium
			if i%4 == 0 {
				v = value
			}
			c.wantLarge("queue", c.do("XADD", "k", fmt.Sprintf("%d-1", i+1), "f", v), "+QUEUED")
		}
		c.want("XRANGE k 5-1 5-1", "+QUEUED")
		c.want("PING", "+QUEUED")
	}
	c.want("WATCH w", "+OK")
	queue()
	other.want("SET w 1", "+OK")
	c.want("EXEC", "*-1")
	waitFor(t, "uploads to be dropped", func() bool { return openUploads(nodes) == 0 })
	c.want("EXISTS k", ":0")

	queue()
	want := "*10"
	for i := range 8 {
		want += fmt.Sprintf("|$3|%d-1", i+1)
	}
	c.wantLarge("EXEC", c.do("EXEC"), want+"|*1|*2|$3|5-1|*2|$1|f|"+bulk(value)+"|+PONG")
	c.want("XLEN k", ":8")

	c.want("MULTI", "+OK")
	for range limits.EntryBytesMax>>20 + 1 {
		c.wantLarge("queue", c.do("SET", "str", medium), "+QUEUED")
	}
	c.want("XADD other 1-1 f v", "+QUEUED")
	c.want("EXEC", "*6"+strings.Repeat("|+OK", 5)+"|$3|1-1")
	queue()
	c.want("DISCARD", "+OK")
	queue()
	c.want("RESET", "+RESET")
	queue()
	c.nc.Close()
	other.nc.Close()
	waitFor(t, "the budget to be given back", func() bool { return s.bufferBytes() == 0 })
	if !s.stager.Idle() {
		t.Error("places for large entries are still taken")
	}
}

// TestLargeMessageOfHTTP: what came over HTTP in parts has its body for Valkey clients too.
func TestLargeMessageOfHTTP(t *testing.T) {
	node := nodetest.Start(t, 1)[0]
	_, addr := start(t, Options{Backend: node})
	c := dial(t, addr)
	body := noise(7, 3*limits.PartBytes+5, false)
	do := func(cmd proto.Command) raft.Reply {
		t.Helper()
		r, err := node.Propose(context.Background(), raft.Proposal{Command: cmd.AppendTo(nil)})
		if err != nil || r.Code != errs.OK {
			t.Fatal(r.Code, err)
		}
		return r
	}
	id := do(&proto.UploadOpen{Topic: "k"}).Upload
	commit := &proto.UploadCommit{Upload: id, Message: proto.NewMessage{ContentType: "image/png", Headers: []proto.Header{{Name: "x", Value: "y"}}}, Bytes: int64(len(body))}
	for from := 0; from < len(body); from += limits.PartBytes {
		part := []byte(body[from:min(len(body), from+limits.PartBytes)])
		do(&proto.UploadPart{Upload: id, Number: commit.Parts, Data: part})
		commit.Parts++
		commit.CRC = crc32.Update(commit.CRC, crc32.MakeTable(crc32.Castagnoli), part)
	}
	do(commit)
	got := c.do("XREAD", "STREAMS", "k", "0")
	if want := "*6|$4|body|" + strings.ReplaceAll(bulk(body), "\r\n", "|") + "|$12|content-type|$9|image/png|$1|x|$1|y"; !strings.HasSuffix(got, want) {
		t.Errorf("read %s", short(got))
	}
}

// TestLargeSlowReader: a client that sends its whole pipeline before it reads gets all replies, though together they are far
// more than a node holds for it.
func TestLargeSlowReader(t *testing.T) {
	s, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0], Limits: Limits{OutputBytes: 10 << 20, MemoryBytes: 32 << 20}})
	c := dial(t, addr)
	value := noise(1, 6<<20, true)
	c.wantLarge("XADD", c.do("XADD", "k", "1-1", "f", value), "$3|1-1")
	c.want("XGROUP CREATE k g 0", "+OK")
	c.do("XREADGROUP", "GROUP", "g", "c", "STREAMS", "k", ">")
	for range 6 {
		c.send("XRANGE", "k", "-", "+")
		c.send("XCLAIM", "k", "g", "c", "0", "1-1")
	}
	want := "*1|*2|$3|1-1|*2|$1|f|" + bulk(value)
	for range 12 {
		c.wantLarge("reply", c.reply(), want)
	}
	c.want("PING", "+PONG")
	waitFor(t, "the budget to be given back", func() bool { used, _ := s.large.Usage(); return used == 0 })
}

// A small delivery comes first, after which the connection lets XADD pass its deliveries.
func TestLargeDeliveryOmitsLaterEntriesOfItsPipeline(t *testing.T) {
	checkOmitsLaterEntries(t, "XREADGROUP GROUP g c COUNT 100 STREAMS k >")
	checkOmitsLaterEntries(t, "XREADGROUP GROUP g c COUNT 100 NOACK STREAMS k >")
}

func checkOmitsLaterEntries(t *testing.T, line string) {
	_, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0]})
	c := dial(t, addr)
	c.want("XGROUP CREATE k g 0 MKSTREAM", "+OK")
	read := encodeCommand(strings.Fields(line)...)
	readThenAdd := func() string {
		c.raw(string(read) + string(encodeCommand("XADD", "k", "*", "f", "v")))
		defer c.reply()
		return c.reply()
	}
	readThenAdd()
	for range 12 {
		c.do("XADD", "k", "*", "f", strings.Repeat("x", 512<<10))
	}
	for _, want := range []string{"*1|*2|$1|k|*13|", "*1|*2|$1|k|*1|"} {
		if got := readThenAdd(); !strings.HasPrefix(got, want) {
			t.Fatalf("got %s, want %s", short(got), want)
		}
	}
}
