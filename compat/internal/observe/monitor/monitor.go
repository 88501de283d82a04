// Package monitor implements MONITOR across nodes. Each monitoring client has a backlog on every node, and its own node polls and merges
// them. A backlog that is not polled expires, so a lost node leaves nothing behind.
package monitor

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/cluster/peers"
	"tercet.dev/tercet/compat/internal/commands/command"
)

const (
	pollEvery = 25 * time.Millisecond
	// expireAfter is how long a MONITOR backlog is kept without a poll. It is well above the delay that an unresponsive node causes.
	expireAfter = 5 * peers.Timeout
	// backlogBytesMax limits a MONITOR backlog to one response between nodes, with room for the notice about dropped commands.
	backlogBytesMax = peers.PageBytes - 1<<10
	// shownBytesMax bounds the arguments that one line shows.
	shownBytesMax = 64 << 10
)

// Feed records one node's commands while any client of the cluster monitors.
type Feed struct {
	active atomic.Bool

	mu       sync.Mutex
	backlogs map[string]*backlog
	sequence uint64
}

type backlog struct {
	lines          []peers.Item
	bytes, dropped int
	polled         time.Time
}

// Active reports whether any client is monitoring, so that commands must be passed to Record.
func (f *Feed) Active() bool { return f.active.Load() }

// Record adds a command of the client at addr to the backlog of every MONITOR client.
func (f *Feed) Record(now time.Time, db int, addr string, args [][]byte) {
	text := format(now, db, addr, args)
	f.mu.Lock()
	defer f.mu.Unlock()
	line := f.itemLocked(now, text)
	for token, b := range f.backlogs {
		switch size := len(line.Key) + len(line.Value); {
		case now.Sub(b.polled) > expireAfter:
			delete(f.backlogs, token)
		case b.bytes+size > backlogBytesMax:
			b.dropped++
		default:
			b.lines, b.bytes = append(b.lines, line), b.bytes+size
		}
	}
	f.active.Store(len(f.backlogs) > 0)
}

// itemLocked gives a line a key that sorts by time.
func (f *Feed) itemLocked(now time.Time, text string) peers.Item {
	f.sequence++
	key := binary.BigEndian.AppendUint64(nil, uint64(now.UnixMicro()))
	return peers.Item{Key: string(binary.BigEndian.AppendUint64(key, f.sequence)), Value: text}
}

// Serve is the handler of peers.PollMonitor. It empties the backlog that the first argument names. A second argument deletes it.
func (f *Feed) Serve(args [][]byte) (lines []peers.Item) {
	if len(args) == 0 {
		return nil
	}
	token, now := string(args[0]), time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	if b := f.backlogs[token]; b != nil {
		lines = b.lines
		if b.dropped > 0 {
			notice := fmt.Appendf(nil, "(%d commands not shown)", b.dropped)
			lines = append(lines, f.itemLocked(now, format(now, 0, "tercet", [][]byte{notice})))
		}
	}
	if f.backlogs == nil {
		f.backlogs = map[string]*backlog{}
	}
	if len(args) > 1 {
		delete(f.backlogs, token)
	} else {
		f.backlogs[token] = &backlog{polled: now}
	}
	f.active.Store(len(f.backlogs) > 0)
	return lines
}

// Session is one client's MONITOR.
type Session struct {
	group      *peers.Group
	token      []byte
	stop, done chan struct{}
}

// Open starts recording on all reachable nodes. The caller must call Deliver and then Close.
func Open(group *peers.Group) *Session {
	s := &Session{group: group, token: []byte(rand.Text()), stop: make(chan struct{}), done: make(chan struct{})}
	s.poll(s.token)
	return s
}

func (s *Session) poll(args ...[]byte) []peers.Item {
	lines, _ := s.group.All(peers.PollMonitor, args...) // cannot fail: the arguments are far below the size limit
	return lines
}

// Deliver passes the lines of each poll to send, from another goroutine.
func (s *Session) Deliver(send func(lines []peers.Item)) {
	go func() {
		defer close(s.done)
		defer s.poll(s.token, nil)
		tick := time.NewTicker(pollEvery)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				send(s.poll(s.token))
			case <-s.stop:
				return
			}
		}
	}()
}

// Close ends the session. send is not called afterwards.
func (s *Session) Close() {
	close(s.stop)
	<-s.done
}

// format returns a command's line as Valkey writes it, without credentials.
func format(now time.Time, db int, addr string, args [][]byte) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d.%06d [%d %s]", now.Unix(), now.Nanosecond()/1000, db, addr)
	hello := command.Is(args[0], "hello")
	room, secrets := shownBytesMax, 0
	for i, arg := range args {
		switch {
		case room <= 0:
			fmt.Fprintf(&b, ` "... (%d more arguments)"`, len(args)-i)
			return b.String()
		case secrets > 0:
			arg, secrets = []byte("(redacted)"), secrets-1
		case i == 0 && command.Is(arg, "auth"):
			secrets = len(args)
		case hello && command.Is(arg, "auth"):
			secrets = 2
		}
		b.WriteString(` "`)
		escape(&b, arg[:min(len(arg), room)])
		if len(arg) > room {
			fmt.Fprintf(&b, "... (%d more bytes)", len(arg)-room)
		}
		b.WriteByte('"')
		room -= len(arg) + 1
	}
	return b.String()
}

func escape(b *strings.Builder, arg []byte) {
	const special, letters, digits = "\\\"\n\r\t\a\b", `\"nrtab`, "0123456789abcdef"
	for _, c := range arg {
		switch i := strings.IndexByte(special, c); {
		case i >= 0:
			b.Write([]byte{'\\', letters[i]})
		case c < ' ' || c > '~':
			b.Write([]byte{'\\', 'x', digits[c>>4], digits[c&15]})
		default:
			b.WriteByte(c)
		}
	}
}
