package transport

import (
	"runtime"
	"testing"
	"time"
	"weak"

	hraft "github.com/hashicorp/raft"
)

// A follower that catches up is sent far more than a leader can hold.
func TestPipelineFreesAnsweredEntries(t *testing.T) {
	ms := members(t, 2)
	leader, follower := ms[0], ms[1]
	const count = 20
	leader.disk.sync(count)
	follower.disk.sync(count)
	p := leader.open(t, follower)
	var sent []weak.Pointer[byte]
	for i := range uint64(count) {
		request := leader.request(5, i, i+1)
		request.Entries[0].Data = make([]byte, 256<<10)
		sent = append(sent, weak.Make(&request.Entries[0].Data[0]))
		push(t, p, request)
	}
	for range count {
		rpc := receive(t, follower.Consumer())
		rpc.Respond(&hraft.AppendEntriesResponse{Term: 5, Success: true}, nil)
		receive(t, p.Consumer())
	}
	deadline := time.Now().Add(10 * time.Second)
	for i, data := range sent {
		for ; data.Value() != nil; runtime.GC() {
			if time.Now().After(deadline) {
				t.Fatalf("entry %d is still in memory", i+1)
			}
		}
	}
}
