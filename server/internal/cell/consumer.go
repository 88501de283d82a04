package cell

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/internal/cell/memo"
	"tercet.dev/tercet/server/internal/cell/route"
)

const (
	// ownLead is by how much another cell's messages must be older before a receive prefers them to those of its own cell.
	ownLead = 250 * time.Millisecond
	// sharedLead replaces ownLead for a cell whose messages other nodes' consumers keep up with.
	sharedLead = time.Second
	// A cell that none of the last overdueReceives has tried, and none for that lead, is tried first.
	overdueReceives = 8
)

// consumer is what a node remembers of the receives of one group and deployment.
type consumer struct {
	proto.GroupRef
	// gate is held by the one receive that waits for the group's limit.
	gate chan struct{}
	// confirmed is 1 + the version of the group for which confirmGroup has last succeeded.
	confirmed atomic.Uint64
	limit     atomic.Pointer[cachedLimit]

	mu       sync.Mutex
	receives uint64
	cells    map[route.Cell]*source
}

// source is one cell as a source of a group's messages.
type source struct {
	// head is the Unix time in ms before which the cell is thought to have no undelivered message.
	head int64
	// triedAt is when it was last tried, and triedBy the number of that receive.
	triedAt time.Time
	triedBy uint64
	// next is the offset after the last message from the cell.
	next uint64
	// shared is set if the cell had no backlog, and other nodes had received some of its messages.
	shared bool
	// scout is held by the one long poll that waits in this cell besides its own.
	scout chan struct{}
}

// consumers may forget a group, which costs only a few receives at the wrong cell.
type consumers struct {
	byRef memo.Map[proto.GroupRef, consumer]
}

func (cs *consumers) get(topic, group, deployment string) *consumer {
	ref := proto.GroupRef{Topic: topic, Group: group, Deployment: deployment}
	return cs.byRef.Get(ref, func() *consumer {
		return &consumer{GroupRef: ref, gate: make(chan struct{}, 1), cells: map[route.Cell]*source{}}
	})
}

// source returns a cell's state. The caller holds mu.
func (c *consumer) source(cell route.Cell) *source {
	if c.cells[cell] == nil {
		c.cells[cell] = &source{scout: make(chan struct{}, 1)}
	}
	return c.cells[cell]
}

func (c *consumer) scout(cell route.Cell) chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.source(cell).scout
}

// order sorts cells into the order in which a receive tries them: the oldest messages first, which drains earlier cells and keeps the
// backlogs level. No cell starves, because one that is overdue comes before all.
func (c *consumer) order(cells []route.Cell, self route.Cell, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.receives++
	rank := func(cell route.Cell) int64 {
		switch s := c.source(cell); {
		case s.shared && cell != self && now.Sub(s.triedAt) <= sharedLead:
			return s.triedAt.Add(sharedLead - ownLead).UnixMilli()
		case c.receives-s.triedBy > overdueReceives && now.Sub(s.triedAt) > ownLead:
			return int64(s.triedBy) - int64(c.receives)
		case cell == self:
			return s.head - ownLead.Milliseconds()
		default:
			return s.head
		}
	}
	slices.SortFunc(cells, func(a, b route.Cell) int { return cmp.Compare(rank(a), rank(b)) })
	first := c.source(cells[0]) // so that concurrent receives do not all follow to an overdue cell
	first.triedAt, first.triedBy = now, c.receives
}

// tried records what a receive got from a cell.
func (c *consumer) tried(cell route.Cell, deliveries []proto.Delivery, asked int, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.source(cell)
	s.triedAt, s.triedBy = now, c.receives
	if len(deliveries) < asked {
		s.head = now.UnixMilli()
	} else {
		s.head = max(s.head, deliveries[len(deliveries)-1].PublishedAt)
	}
	if len(deliveries) == 0 {
		return
	}
	first, next := deliveries[0].Receipt.Offset, s.next
	for i := range deliveries {
		first, next = min(first, deliveries[i].Receipt.Offset), max(next, deliveries[i].Receipt.Offset+1)
	}
	s.shared, s.next = len(deliveries) < asked && s.next != 0 && first > s.next, next
}
