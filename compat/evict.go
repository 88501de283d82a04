package compat

import (
	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/internal/sys/headroom"
)

// evictOnShortage disconnects the client with the largest unread replies whenever a committed write finds no memory.
func (k *clients) evictOnShortage(stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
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
