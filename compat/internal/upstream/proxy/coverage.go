package proxy

import (
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"
)

// A command on all keys names none, so no redirection tells the proxy that its slot map is out of
// date. Each shard's part is therefore followed by CLUSTER NODES on the same connection, in which
// the shard must still have the slots that the map gives it, and be migrating none of them.

const (
	clusterNodes = "*2\r\n$7\r\nCLUSTER\r\n$5\r\nNODES\r\n"
	errUncovered = "ERR the upstream's slots are moving or have moved, so the command may have missed keys: " +
		"repeat it, and start a SCAN again at 0"
	// cursorMarks is the number of slot maps that a cursor tells apart. It is small because some
	// clients keep cursors in 53 bits.
	cursorMarks = 4093
)

func onAllKeys(name string) bool {
	return name == "keys" || name == "dbsize" || name == "flushall" || name == "flushdb"
}

// coverAllSlots refreshes the client's slot map. If a slot has no shard, it replies with an error
// and returns false.
func (c *Client) coverAllSlots() bool {
	_ = c.p.refresh() // the shards contradict an outdated map
	c.adoptRoutes()
	slot := slices.Index(c.routes.slot[:], noShard)
	if slot >= 0 {
		c.conn.Refuse(fmt.Sprintf("CLUSTERDOWN no shard of the upstream serves slot %d", slot))
	}
	return slot < 0
}

// confirmedBy reports whether a shard's reply to CLUSTER NODES agrees with the map. An upstream
// that denies the command leaves only the map to go by.
func (r *routes) confirmedBy(shard int, reply string) bool {
	if strings.HasPrefix(reply, "-") {
		return strings.HasPrefix(reply, "-NOPERM") || strings.HasPrefix(reply, "-ERR unknown")
	}
	var held [slotCount]bool
	for line := range strings.Lines(reply) {
		// The third field has the flags, and the slots begin at the ninth.
		fields := strings.Fields(line)
		if len(fields) < 9 || !strings.Contains(fields[2], "myself") {
			continue
		}
		for _, span := range fields[8:] {
			if strings.Contains(span, "->-") {
				return false
			}
			ends := strings.Split(span, "-")
			first, err := strconv.Atoi(ends[0]) // fails for a slot that is being imported
			last, _ := strconv.Atoi(ends[len(ends)-1])
			for slot := first; err == nil && slot <= min(last, slotCount-1); slot++ {
				held[slot] = true
			}
		}
	}
	for slot, owner := range &r.slot {
		if int(owner) == shard && !held[slot] {
			return false
		}
	}
	return true
}

// cursorFormat packs a shard's cursor, the shard's position and a hash of the slot map into the
// client's cursor. With one shard it adds nothing, because ElastiCache Serverless may use all bits.
type cursorFormat struct{ shards, marks, mark uint64 }

func (r *routes) cursorFormat() cursorFormat {
	shards := uint64(len(r.serving()))
	if shards == 1 {
		return cursorFormat{shards: 1, marks: 1}
	}
	hash := crc32.NewIEEE()
	for slot, owner := range &r.slot {
		if owner != noShard && (slot == 0 || owner != r.slot[slot-1]) {
			fmt.Fprintln(hash, slot, owner, r.shards[owner])
		}
	}
	return cursorFormat{shards, cursorMarks, uint64(hash.Sum32() % cursorMarks)}
}

func (f cursorFormat) pack(cursor, shard uint64) (packed uint64, fits bool) {
	packed = (cursor*f.shards+shard)*f.marks + f.mark
	unpacked, _, _ := f.unpack(packed)
	return packed, unpacked == cursor
}

func (f cursorFormat) unpack(packed uint64) (cursor, shard uint64, sameMap bool) {
	return packed / f.marks / f.shards, packed / f.marks % f.shards, packed == 0 || packed%f.marks == f.mark
}
