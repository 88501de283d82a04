package replies

import (
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/memory"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/raft"
)

func TestRepliesLeaveInCommandOrderAndReturnTheirMemory(t *testing.T) {
	client, server := net.Pipe()
	defer client.Close()
	config := Config{
		OutputBytes: 1 << 20, PipelineCommands: 8, PipelineBytes: 1 << 20, WriteTimeout: time.Minute, OnWrite: func(int) {},
	}
	budgets, long := memory.New(1<<20, budget.New(0)), strings.Repeat("x", 2*memory.FreeBytes)
	q := New(&config, server, budgets.NewClient("test"), new(resp.Buffer))
	var writer sync.WaitGroup
	writer.Go(q.Serve)

	first := q.Enqueue(render.Count, 1)
	q.Skip()
	skipped := q.Enqueue(render.Count, 1)
	q.Current().Simple(long)
	q.Emit()
	if budgets.Used() == 0 {
		t.Error("a reply that waits for its turn takes no memory")
	}
	for i, s := range []*Slot{q.Enqueue(render.Count, 1), skipped, first} {
		s.Complete(raft.Reply{Count: int64(3 - i)}, nil)
	}
	q.Finish("")
	q.EndReading()
	if got, err := io.ReadAll(client); string(got) != ":1\r\n+"+long+"\r\n:3\r\n" {
		t.Errorf("%.20q, %v", got, err)
	}
	writer.Wait()
	if budgets.Used() != 0 {
		t.Errorf("%d bytes are still taken", budgets.Used())
	}
}

// A pop can complete before the write that precedes it. WAIT must count the zones of the later one.
func TestZonesAreThoseOfTheLastWrite(t *testing.T) {
	var q Queue
	for _, step := range []struct {
		index       uint64
		zones, want int
	}{{5, 3, 3}, {7, 2, 2}, {6, 3, 2}, {8, 3, 3}} {
		q.NoteWrite(&raft.Reply{Index: step.index, Zones: step.zones}, nil)
		if got := q.Zones(); got != step.want {
			t.Errorf("after entry %d: %d zones, want %d", step.index, got, step.want)
		}
	}
}
