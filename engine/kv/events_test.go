package kv

import (
	"strings"
	"testing"

	"tercet.dev/tercet/engine/kv/keyevent"
)

type eventList []string

func (l *eventList) KeyEvent(name string, _ int, key []byte) { *l = append(*l, name+" "+string(key)) }

func TestExpiryIsReportedOnceAtTheOverwriteOrSweep(t *testing.T) {
	for _, c := range [][3]string{
		{"SET k v PX 5", "GET k", "sweep, expired k"},
		{"SET k v PX 5", "SET k w", "expired k, set k, sweep"},
		{"SET k v PX 5", "SET k w PXAT 1", "expired k, sweep"},
		{"SET k v PX 5", "DEL k k", "expired k, sweep"},
		{"SET k v PX 5", "SUNIONSTORE k none", "expired k, sweep"},
		{"SET k v PX 5; SET a v", "RENAME a k", "expired k, rename_from a, rename_to k, sweep"},
		{"HSETEX k PX 5 FIELDS 1 f v", "RPUSH k v", "hexpired k, del k, rpush k, sweep"},
		{"HSETEX k PX 5 FIELDS 1 f v; HSET k g v", "HSET k f w", "hexpired k, hset k, sweep"},
		{"HSETEX k PX 5 FIELDS 1 f v; PEXPIRE k 2", "HLEN k", "sweep, expired k"},
	} {
		m, events := newMemory(t), eventList{}
		for command := range strings.SplitSeq(c[0], ";") {
			m.do(strings.Fields(command)...)
		}
		m.Now, m.Events, m.EventSink = m.Now+5, keyevent.All|keyevent.Keyevent, &events
		m.do(strings.Fields(c[1])...)
		events = append(events, "sweep")
		if _, err := m.Sweep(10); err != nil || strings.Join(events, ", ") != c[2] {
			t.Errorf("%q: got %q, %v", c, events, err)
		}
	}
}

func TestReturnOfAHeldPopIsAPush(t *testing.T) {
	m, events := newMemory(t), eventList{}
	m.do("RPUSH", "q", "job")
	m.Events, m.EventSink = keyevent.All|keyevent.Keyevent, &events
	ticket := string(Ticket{Sequence: 1}.AppendTo(nil))
	for _, words := range [][]string{{HoldPop, "node", ticket, "\x01", "lpop", "q"}, {HoldReturn, "node", "0", ticket}} {
		var args [][]byte
		for _, word := range words {
			args = append(args, []byte(word))
		}
		m.Run(Lookup(args[0]), args)
	}
	if got := strings.Join(events, ", "); got != "lpop q, del q, lpush q" {
		t.Error(got)
	}
}
