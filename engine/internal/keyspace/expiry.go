package keyspace

import (
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/internal/limits"
)

// Expiry is deterministic: each log entry first drops the topics that have expired by its
// timestamp. A query compares deadlines with the reader's clock.

// ScheduleExpiry schedules a key's expiry at key time at; 0 means never.
func (ks *State) ScheduleExpiry(inc uint64, name string, at int64) {
	if at == 0 {
		delete(ks.ByExpiry, inc)
		return
	}
	if len(ks.Expiries) > 2*len(ks.ByExpiry)+64 {
		ks.rebuildExpiries()
	}
	ks.ByExpiry[inc] = name
	ks.Expiries.Push(order.Timer{At: at, Off: inc})
}

func (ks *State) rebuildExpiries() {
	ks.Expiries = ks.Expiries[:0]
	for inc, name := range ks.ByExpiry {
		if t := ks.Topics.ByName[name]; t != nil && t.Inc == inc && t.ExpireAt() != 0 {
			ks.Expiries.Push(order.Timer{At: t.ExpireAt(), Off: inc})
		} else if s := ks.Strings[name]; s != nil && s.inc == inc && s.ExpireAt != 0 {
			ks.Expiries.Push(order.Timer{At: s.ExpireAt, Off: inc})
		}
	}
}

// ExpireKeys drops the keys in memory that have expired by the current entry's timestamp.
func (ks *State) ExpireKeys(dropTopic func(*topic.Topic)) {
	for len(ks.Expiries) > 0 && ks.Expiries[0].At <= ks.Store.KeyTime(ks.Store.Stamp.Cluster) {
		it := ks.Expiries[0]
		ks.Expiries.Pop()
		name, ok := ks.ByExpiry[it.Off]
		if !ok {
			continue
		}
		if t := ks.Topics.ByName[name]; t != nil && t.Inc == it.Off && t.ExpireAt() == it.At {
			dropTopic(t)
			ks.Expired++
		} else if s := ks.Strings[name]; s != nil && s.inc == it.Off && s.ExpireAt == it.At {
			ks.DropString(s)
			ks.Expired++
		}
	}
}

// SweepKeys deletes a limited number of expired keys. The limit grows with the size of the log
// entry, so that deletion keeps up with entries that create many keys.
func (ks *State) SweepKeys() {
	if !ks.format().hasRows() || ks.Sweeper.Next() > ks.Store.KeyTime(ks.Store.Stamp.Cluster) {
		return
	}
	n, err := ks.Writer().Sweep(limits.ExpirePerEntryMax + len(ks.Store.Entry)/32)
	store.MustRead(err)
	ks.Expired += uint64(n)
}
