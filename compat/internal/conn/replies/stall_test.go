package replies

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"tercet.dev/tercet/compat/internal/conn/memory"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/internal/budget"
)

func TestClientWithASmallBacklogMayPause(t *testing.T) {
	message := make([]byte, 1<<20)
	for name, end := range map[string]func(*Queue, *memory.Budgets){
		"until the backlog grows":     func(q *Queue, _ *memory.Budgets) { q.Push(make([]byte, 4<<20)) },
		"until the connection ends":   func(q *Queue, _ *memory.Budgets) { q.Finish("") },
		"until memory is short":       func(_ *Queue, b *memory.Budgets) { b.Take(32 << 20) },
		"until it holds large memory": func(q *Queue, _ *memory.Budgets) { q.memory.Charge(new(int64), 5<<20) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, server := net.Pipe()
				config := Config{OutputBytes: 32 << 20, WriteTimeout: time.Minute, OnWrite: func(int) {}, OnClose: func(string) {}}
				budgets := memory.New(64<<20, budget.New(0))
				q := New(&config, server, budgets.NewClient("test"), new(resp.Buffer))
				defer q.Kill("")
				go q.Serve()
				closesWithin := func(d time.Duration) bool {
					select {
					case <-q.Done():
						return true
					case <-time.After(d):
						return false
					}
				}
				q.Push(message)
				if closesWithin(time.Hour) {
					t.Fatal("disconnected during a pause")
				}
				if _, err := io.ReadFull(client, message); err != nil || closesWithin(time.Hour) {
					t.Fatalf("disconnected after a pause: %v", err)
				}
				q.Push(message)
				if closesWithin(time.Hour) {
					t.Fatal("disconnected during the second pause")
				}
				end(q, budgets)
				if !closesWithin(time.Minute) {
					t.Error("still connected")
				}
			})
		})
	}
}
