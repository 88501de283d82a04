package cell

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/internal/cell/route"
)

func TestReceivesLeaveASharedCellToItsOwnConsumers(t *testing.T) {
	const self, other, asked, step = route.Cell(0), route.Cell(1), 10, 50 * time.Millisecond
	for _, test := range []struct {
		name string
		// The other cell delivers count messages at each visit, after other nodes have taken skipped.
		count, skipped int
		least, most    time.Duration
	}{
		{"shared", 5, 20, sharedLead, sharedLead + 2*step},
		{"no other consumer", 5, 0, ownLead, ownLead + 2*step},
		{"backlog", asked, 20, 0, step},
	} {
		c, now, offset := new(consumers).get("t", "g", ""), time.Unix(1e9, 0), uint64(0)
		var visits []time.Time
		for range 200 {
			now = now.Add(step)
			cells := []route.Cell{self, other}
			c.order(cells, self, now)
			if cells[0] == self {
				c.tried(self, make([]proto.Delivery, 1), asked, now)
				continue
			}
			deliveries := make([]proto.Delivery, test.count)
			offset += uint64(test.skipped)
			for i := range deliveries {
				deliveries[i].Receipt.Offset, offset = offset, offset+1
			}
			c.tried(other, deliveries, asked, now)
			visits = append(visits, now)
		}
		if gap := visits[5].Sub(visits[4]); gap < test.least || gap > test.most {
			t.Errorf("%s: %v between receives from the other cell, want %v to %v", test.name, gap, test.least, test.most)
		}
	}
}
