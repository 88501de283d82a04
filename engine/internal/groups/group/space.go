package group

import (
	"math"
	"math/bits"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// What dead letters take on the disks. All of it is estimated, and differs between nodes.

// ReviewSpace takes note of the free space, and returns the topics whose delivered dead letters exceed it, by name. It
// needs only the read lock.
func ReviewSpace(gs *Set, room uint64) (crowded map[string]proto.Crowding) {
	letters := map[*topic.Topic]uint64{}
	for g := range gs.each {
		if n := g.Unacked.DeadLetters(); n > 0 {
			letters[g.Topic] += uint64(n)
		}
	}
	gs.spareRoom.Store(room - min(room, total(gs.holdings(true))))
	crowded = map[string]proto.Crowding{}
	for t, n := range letters {
		if n*t.DeadLetterSize() <= room {
			continue
		}
		if c := crowding(gs.Topics, t); c.Bytes > room {
			crowded[t.Name] = c
		}
	}
	return crowded
}

// crowding sizes a topic's delivered dead letters. Groups in which one message has failed share its payload.
func crowding(ts *topic.Set, t *topic.Topic) (c proto.Crowding) {
	var most, sum, distinct uint64
	for _, g := range Of(t).ByInc {
		var info proto.GroupInfo
		g.At(g.now()).Tally(&info, "")
		n := uint64(info.Parked - info.ParkedUndelivered)
		sum += n
		if n > most {
			most, c.Group = n, g.Name
		}
	}
	if sum > most {
		for _, mask := range retainedOf(t) {
			distinct += uint64(bits.OnesCount64(mask))
		}
	}
	size := t.DeadLetterSize()
	if !t.Sampled() && sum > 0 { // the topic's mean is no ground for a refusal
		size, _ = ts.MeanSize(t, retainedOf(t))
	}
	c.Bytes = max(most, min(sum, distinct)) * size
	return c
}

// SampleDeadLetters estimates the size of each topic's dead letters, once the groups and the copies are loaded.
func SampleDeadLetters(ts *topic.Set) {
	for _, t := range ts.ByInc { // the topics are independent, so map order does not matter
		if retained := retainedOf(t); len(retained) > 0 {
			ts.Sample(t, retained)
		}
	}
}

// retainedOf returns the messages that any group of a topic keeps as dead letters beyond their expiry.
func retainedOf(t *topic.Topic) (retained topic.OffsetSet) {
	for _, g := range Of(t).ByInc {
		for word, mask := range g.Unacked.Retained() {
			retained.Add(word, mask)
		}
	}
	return retained
}

// undeliveredRoom returns how many bytes of dead letters that were never delivered the group can keep.
func (d *DeadLetters) undeliveredRoom() uint64 {
	if limit := d.undeliveredMax(); limit != math.MaxUint64 {
		return limit
	}
	return max(d.g.Unacked.ParkedBytes()+d.g.set.spareRoom.Load(), 1)
}

// OutlivedBytes returns the size of a topic's dead letters whose messages have expired by now. Those before first all
// have. Later ones count once they are copied.
func OutlivedBytes(ts *topic.Set, t *topic.Topic, first uint64, now int64) (_ uint64, err error) {
	defer ts.Store.RecoverCorruption(&err)
	retained := retainedOf(t)
	n, live := 0, liveCursor{topics: ts, topic: t, now: now, at: first}
	for _, word := range order.SortedKeys(retained) {
		before := uint64(1)<<(first-min(first, word<<topic.WordShift)) - 1 // all ones if the shift is 64 or more
		n += bits.OnesCount64(retained[word] & before)
		for off := range topic.OffsetsIn(word, retained[word]&t.Copied[word]&^before) {
			if live.seek(off) != off { // earlier releases copied live messages too
				n++
			}
		}
	}
	return uint64(n) * t.DeadLetterSize(), nil
}
