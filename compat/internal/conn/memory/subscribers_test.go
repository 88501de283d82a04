package memory

import (
	"testing"

	"tercet.dev/tercet/internal/budget"
)

func TestMostBackloggedSubscriberIsEvictedFirst(t *testing.T) {
	b, evicted := New(1000, budget.New(0)), make(chan int, 3)
	for _, backlog := range []int{300, 500, 100} {
		m := b.NewClient("subscriber")
		m.AddSubscriber(nil, func() { evicted <- backlog })
		m.ResizeOutput(new(Share), backlog, false)
	}
	if freed := b.EvictSubscribers(901, 901); freed != 0 {
		t.Errorf("an eviction that cannot end the shortage has freed %d bytes", freed)
	}
	for range 2 { // the second writer has what is left of the first victim's memory
		if !b.NewClient("writer").ResizeInput(new(Share), 250) {
			t.Fatal("a writer was refused")
		}
	}
	if backlog := <-evicted; backlog != 500 {
		t.Errorf("the first victim had %d bytes", backlog)
	}
	if freed := b.EvictSubscribers(1, 1); freed != 500 {
		t.Errorf("the victims had %d bytes", freed)
	}
	if freed := b.EvictSubscribers(600, 900); freed != 800 || <-evicted != 300 {
		t.Errorf("a further eviction has freed %d bytes", freed)
	}
}

func TestLargeMessageCountsOnceAsBacklog(t *testing.T) {
	b := New(1000, budget.New(0))
	for _, shared := range []int{600, 600, 0} {
		m := b.NewClient("subscriber")
		m.AddSubscriber(nil, func() {})
		m.SetShared(shared)
	}
	if backlog, freed := b.SubscriberBacklog(), b.EvictSubscribers(601, 601); backlog != 600 || freed != 0 {
		t.Errorf("freed %d of %d bytes", freed, backlog)
	}
	if freed := b.EvictSubscribers(500, 500); freed != 600 {
		t.Errorf("freed %d bytes", freed)
	}
}
