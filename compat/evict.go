package compat

import (
	"slices"

	"tercet.dev/tercet/compat/internal/conn/memory"
	"tercet.dev/tercet/internal/sys/headroom"
)

// evictOnShortage disconnects the client with the largest unread replies whenever a committed write finds no memory. After stop, it
// goes on until such clients have left. Meanwhile any shortage may evict backlogged subscribers.
func (k *clients) evictOnShortage(budgets *memory.Budgets, stop <-chan struct{}) {
	remove := headroom.SetEvictor(headroom.Evictor{Evict: budgets.EvictSubscribers, Backlog: budgets.SubscriberBacklog})
	defer remove()
	for {
		select {
		case <-stop:
			draining := k.list()
			i := slices.IndexFunc(draining, func(c *conn) bool { return !closed(c.replies.Done()) && c.replies.Status().Unsent > memory.LargeBytes })
			if i < 0 {
				return
			}
			stop = draining[i].replies.Done()
			continue
		case <-headroom.Shortage():
		}
		var largest *conn
		most := memory.LargeBytes
		for _, c := range k.list() {
			if s := c.replies.Status(); s.Unsent+s.Behind > most {
				largest, most = c, s.Unsent+s.Behind
			}
		}
		if largest != nil {
			largest.replies.Kill("memory")
		}
	}
}
