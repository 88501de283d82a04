//go:build !portable

package compat

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// The window is a stream of 6 MB. Each script that adds an entry also removes one.
const windowEntries, windowEntryBytes = 60, 100_000

// windowKeys is more than one page of SCAN has.
const windowKeys = 12_000

const (
	addToWindow = `local n = redis.call('incr', 'last') redis.call('xadd', 'window', n .. '-1', 'f', string.rep('v', ARGV[1])) `
	// moveWindow also renames keys, so that their number stays the same.
	moveWindow = addToWindow + `
		if n % 2 == 0 then redis.call('xtrim', 'window', 'maxlen', ARGV[2]) else redis.call('xdel', 'window', (n - ARGV[2]) .. '-1') end
		for i = 1, 20 do redis.call('rename', 'key:' .. i .. ':' .. (n - 1), 'key:' .. i .. ':' .. n) end`
)

// pipelined sends encoded commands together, and returns the replies that arrive.
func (k *conn) pipelined(commands ...string) (replies []resptest.Reply) {
	_ = k.nc.SetDeadline(time.Now().Add(patience))
	_, err := io.WriteString(k.nc, strings.Join(commands, ""))
	for err == nil && len(replies) < len(commands) {
		var r resptest.Reply
		if r, err = resptest.Read(k.r); err == nil {
			replies = append(replies, r)
		}
	}
	return replies
}

func words(line string) string { return encode(strings.Fields(line)...) }

func runScript(source string, args ...int) string {
	command := []string{"EVAL", source, "0"}
	for _, n := range args {
		command = append(command, strconv.Itoa(n))
	}
	return encode(command...)
}

// failed reports whether a reply is an error, which must be one that the manual lists for an outage.
func failed(t *testing.T, r resptest.Reply) bool {
	documented := func(prefix string) bool { return strings.HasPrefix(r.Text, prefix) }
	if r.Kind == '-' && !slices.ContainsFunc([]string{"CLUSTERDOWN", "TRYAGAIN", "NOREPLICAS", "ERR outcome unknown"}, documented) {
		t.Errorf("an undocumented error: %s", r.Text)
	}
	return r.Kind == '-'
}

// watchInstants checks at every node, until stop is closed, that reads show one instant at their place in
// the pipeline. It returns the function that waits for its clients.
func watchInstants(t *testing.T, c *harness.Cluster, stop <-chan struct{}) (wait func()) {
	setup := `if redis.call('exists', 'last') == 1 then return end
		for i = 1, ARGV[2] do ` + addToWindow + ` end
		for i = 1, ARGV[3] do redis.call('set', 'key:' .. i .. ':' .. ARGV[2], 1) end`
	testenv.Until(t, "the window", func() error {
		if r := dial(t, c.Leader().Valkey).pipelined(runScript(setup, windowEntryBytes, windowEntries, windowKeys)); len(r) == 0 || failed(t, r[0]) {
			return errNotYet
		}
		return nil
	})
	var clients sync.WaitGroup
	// repeat calls round on new connections, and at least until it has checked something.
	repeat := func(addr func(n int) string, every time.Duration, round func(k *conn, n int) (checked bool)) {
		clients.Go(func() {
			var end <-chan struct{}
			for n := 0; !t.Failed(); n++ {
				select {
				case <-end:
					return
				case <-time.After(every):
				}
				if k, err := connect(addr(n)); err == nil {
					if round(k, n) {
						end = stop
					}
					k.nc.Close()
				}
			}
		})
	}
	inTurn := func(n int) string { return c.Nodes[n%3].Valkey }
	for _, node := range c.Nodes {
		here := func(int) string { return node.Valkey }
		repeat(here, time.Millisecond, func(k *conn, n int) bool { return checkOwnWrites(t, k, fmt.Sprint("own", node.ID, "-", n)) })
		repeat(here, 30*time.Millisecond, func(k *conn, _ int) bool {
			r := k.pipelined(runScript(moveWindow, windowEntryBytes, windowEntries))
			return len(r) > 0 && !failed(t, r[0])
		})
	}
	repeat(inTurn, 100*time.Millisecond, func(k *conn, _ int) bool { return checkWindow(t, k) })
	return clients.Wait
}

// checkOwnWrites alternates writes and reads of a new stream in one pipeline.
func checkOwnWrites(t *testing.T, k *conn, key string) bool {
	commands := []string{words("XGROUP CREATE " + key + " g 0 MKSTREAM")}
	const turns = 100
	for range turns {
		commands = append(commands, words("XADD "+key+" * f v"), words("XLEN "+key), words("XINFO GROUPS "+key))
	}
	replies := k.pipelined(append(commands, words("DEL "+key))...)
	for i, r := range replies[:min(len(replies), len(commands))] {
		if failed(t, r) {
			return false
		}
		want := strconv.Itoa((i + 2) / 3)
		if got := replyText(r); i%3 == 2 && got != want || i%3 == 0 && i > 0 && !strings.HasSuffix(got, "lag "+want+"]]") {
			t.Errorf("a read behind %s of %d XADDs: %s", want, turns, got)
			return false
		}
	}
	return len(replies) > len(commands)
}

// checkWindow makes reads that are too large for one step, while others write.
func checkWindow(t *testing.T, k *conn) bool {
	reads := []string{"XRANGE window - +", "XREVRANGE window + -", "XREAD STREAMS window 0", "KEYS key:*"}
	for _, read := range reads {
		replies := k.pipelined(words("INCR reads"), words(read))
		if len(replies) < 2 || failed(t, replies[1]) {
			return false
		}
		items, want := replies[1].Items, windowEntries
		switch strings.Fields(read)[0] {
		case "KEYS":
			want = windowKeys
		case "XREAD":
			items = items[0].Items[1].Items
		}
		if len(items) != want {
			t.Errorf("%s: %d items, want %d", read, len(items), want)
		}
	}
	return true
}

// A command without a timeout has no null reply.
func TestStopDisconnectsClientsThatWaitForEver(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{})
	node := c.Leader()
	settled(t, node.Valkey, "XGROUP CREATE s g $ MKSTREAM")
	clients := map[string]*conn{}
	for _, line := range []string{"BLPOP l 0", "BZPOPMIN z 0", "BLMOVE l m LEFT LEFT 0", "BLMPOP 0 1 l LEFT", "WAIT 5 0",
		"XREAD BLOCK 0 STREAMS s $", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"} {
		clients[line] = dial(t, node.Valkey)
		if err := clients[line].send(line, "PING"); err != nil {
			t.Fatal(err)
		}
	}
	testenv.Until(t, "the clients to block", func() error {
		if !strings.Contains(settled(t, node.Valkey, "INFO clients"), fmt.Sprint("blocked_clients:", len(clients))) {
			return errNotYet
		}
		return nil
	})
	node.Stop()
	for line, k := range clients {
		if r, err := resptest.Read(k.r); err == nil && !failed(t, r) {
			t.Errorf("%s: %s", line, replyText(r))
		}
	}
}
