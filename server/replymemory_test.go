package server

import (
	"sync"
	"testing"

	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

func TestLargeReceiveWaitsForMemoryWithoutALease(t *testing.T) {
	pool := budget.New(1)
	s, base := start(t, Options{Backend: newNode(t), LargeMemory: pool})
	sendMessage(t, base, "large", make([]byte, limits.MessageBytesMax))
	sendMessage(t, base, "small", []byte("x"))
	other := pool.NewAccount("test")
	other.Acquire(t.Context(), 2)
	s.env.Load.Bytes.Add(s.env.Load.BytesMax)
	var consumer sync.WaitGroup
	consumer.Go(func() {
		if got := receiveMessages(t, base, "large", "g", wire.MediaMultipart); len(got) != 1 || got[0].head["vqs-delivery-count"] != "1" {
			t.Errorf("got %d messages, want one that is delivered for the first time", len(got))
		}
	})
	waitFor(t, func() bool { _, waiting := pool.Usage(); return waiting == 1 })
	if got := receiveMessages(t, base, "small", "g", wire.MediaMultipart); len(got) != 1 {
		t.Errorf("got %d small messages meanwhile", len(got))
	}
	other.Release(2)
	consumer.Wait()
	waitFor(t, func() bool { used, _ := pool.Usage(); return used == 0 })
}

func TestLargeReceiveByIDWaitsForMemory(t *testing.T) {
	pool := budget.New(1)
	s, base := start(t, Options{Backend: newNode(t), LargeMemory: pool})
	id := sendMessage(t, base, "large", make([]byte, limits.MessageBytesMax))
	other := pool.NewAccount("test")
	other.Acquire(t.Context(), 2)
	s.env.Load.Bytes.Add(s.env.Load.BytesMax)
	var consumer sync.WaitGroup
	consumer.Go(func() {
		got := receiveMessages(t, base, "large", "g/id/"+id, wire.MediaMultipart)
		if len(got) != 1 || got[0].head["vqs-delivery-count"] != "1" {
			t.Errorf("got %d messages, want one that is delivered for the first time", len(got))
		}
	})
	waitFor(t, func() bool { _, waiting := pool.Usage(); return waiting == 1 })
	if got := receiveMessages(t, base, "large", "g", wire.MediaMultipart); len(got) != 0 {
		t.Error("another consumer got the message meanwhile")
	}
	other.Release(2)
	consumer.Wait()
	waitFor(t, func() bool { used, _ := pool.Usage(); return used == 0 })
}
