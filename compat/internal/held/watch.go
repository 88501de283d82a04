package held

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
)

// Every node watches all holders in its own replica, by its own clock. It may lag or pause, so what it proposes names the beat that it
// has seen, and has no effect if the holder has been active since.

const (
	watchEvery = 250 * time.Millisecond
	// heartbeats is how many an idle holder with holds sends within SilenceMax.
	heartbeats = 5
	// forgetAfter is when an idle holder's rows are deleted. They refuse late pops, and none is that late.
	forgetAfter = 2 * limits.SessionSilenceMax
)

// sighting is a holder's beat, and when this node first saw it.
type sighting struct {
	beat  int64
	since time.Time
}

func (h *Holder) watchHolders() {
	for seen := map[string]sighting(nil); syncutil.Sleep(h.ctx, watchEvery); {
		seen = h.checkHolders(seen, time.Now())
	}
}

func (h *Holder) checkHolders(before map[string]sighting, now time.Time) map[string]sighting {
	seen := map[string]sighting{}
	for _, v := range h.read(kv.HoldList) {
		name, beat, slots, holds := v.Items[0].Bytes, v.Items[1].Int, v.Items[2].Int, v.Items[3].Int
		s := before[string(name)]
		if s.beat != beat {
			s = sighting{beat, now}
		}
		seen[string(name)] = s
		switch idle, restarted := now.Sub(s.since), nodeOf(name) == h.node; {
		case bytes.Equal(name, h.name):
			if holds > 0 && idle >= h.SilenceMax/heartbeats {
				h.commit([]byte(kv.HoldConfirm), name, nil)
			}
		case holds == 0:
			if restarted || idle >= forgetAfter {
				h.commit([]byte(kv.HoldForget), name, decimal(beat))
			}
		case restarted:
			h.putBack(name, beat, h.ticketsOf(name, slots), nodeRestarted)
		case idle >= h.SilenceMax:
			h.putBack(name, beat, h.ticketsOf(name, slots), nodeSilent)
		}
	}
	return seen
}

// ticketsOf returns the tickets of a holder's holds, the latest pop first.
func (h *Holder) ticketsOf(name []byte, slots int64) []kv.Ticket {
	type hold struct {
		kv.Ticket
		order int64
	}
	var holds []hold
	for first := int64(0); first < slots; first += kv.TicketsMax {
		for _, v := range h.read(kv.HoldScan, string(name), string(decimal(first))) {
			holds = append(holds, hold{kv.Ticket{Slot: uint32(v.Items[0].Int), Sequence: uint64(v.Items[1].Int)}, v.Items[2].Int})
		}
	}
	slices.SortFunc(holds, func(a, b hold) int { return cmp.Compare(b.order, a.order) })
	tickets := make([]kv.Ticket, len(holds))
	for i := range holds {
		tickets[i] = holds[i].Ticket
	}
	return tickets
}

// read returns the items of a command's reply from this node's replica. After an error there are none, and the next check reads again.
func (h *Holder) read(words ...string) []kv.Value {
	a, err := query.With(h.backend.StaleQuery, query.Call{Args: words})
	if err != nil {
		return nil
	}
	v, _ := kv.Decode(a.Value) // this process has just encoded it
	return v.Items
}
