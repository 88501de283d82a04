package pubsub

import (
	"bytes"
	"encoding/binary"
	"strings"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/internal/budget"
)

type appliedLog struct{ notify.Log }

func (appliedLog) Horizon() *atomic.Uint64 { return new(atomic.Uint64) }
func (appliedLog) NoteCommitted(uint64)    {}
func (appliedLog) AwaitApplied(uint64)     {}

// stalled counts what it gets once resume is closed.
type stalled struct {
	discarding
	resume           chan struct{}
	writes, messages int
}

func (s *stalled) Push(b []byte) {
	<-s.resume
	s.writes, s.messages = s.writes+1, s.messages+bytes.Count(b, []byte("pmessage"))
}

func TestEventBacklogIsBoundedAndDropsAreCounted(t *testing.T) {
	const entries, each = 2000, 100
	relay, client, dropped := NewRelay(NewBus(), nil, budget.New(1<<30)), &stalled{resume: make(chan struct{})}, 0
	f := NewFeed(relay, appliedLog{}, func(n int) { dropped += n })
	missed := 0
	relay.Missed = func(string) { missed++ }
	relay.bus.Add(client, Pattern, "*")
	events := bytes.Repeat(keyevent.Append(nil, keyevent.Keyevent, "expired", 0, strings.Repeat("k", 200)), each)
	for index := range uint64(entries) {
		f.applied(index+1, []Message{{Events: true, Payload: events}})
	}
	f.applied(entries+1, []Message{{Channel: []byte("c")}})
	if held, _ := relay.account.Held(); held > eventBytesMax+1<<20 {
		t.Errorf("the backlog has %d bytes", held)
	}
	close(client.resume)
	f.serveConfirm(binary.AppendUvarint(nil, entries+1))
	if dropped == 0 || dropped%each != 0 || client.messages+dropped != entries*each+1 || client.writes > entries {
		t.Errorf("%d messages in %d writes, and %d dropped", client.messages, client.writes, dropped)
	}
	if missed != dropped/each {
		t.Errorf("%d of %d dropped entries were reported as missed", missed, dropped/each)
	}
	if held, _ := relay.account.Held(); held != 0 {
		t.Errorf("%d bytes remain", held)
	}
}
