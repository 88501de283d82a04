package kv

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv/keyevent"
)

// zset is a sorted set: a tree whose keys are a score followed by a member. Once it is paged, each member also has a row with
// its score.
type zset struct{ tree }

// openZSet can be inlined, so the sorted set stays on the caller's stack.
func (k *Keyspace) openZSet(key []byte) *zset { return &zset{k.openTree(key, KindZSet)} }

func (k *Keyspace) openTree(key []byte, kind Kind) tree { return k.treeOf(k.openAs(key, kind)) }

type scored struct {
	member []byte
	score  float64
}

func compareScored(a, b scored) int {
	if order := cmp.Compare(a.score, b.score); order != 0 {
		return order
	}
	return bytes.Compare(a.member, b.member)
}

const scoreBytes = 8

// scoreOrder maps scores to integers in the same order. Both zeros map to one.
func scoreOrder(score float64) uint64 {
	if score < 0 {
		return ^math.Float64bits(score)
	}
	return math.Float64bits(score) | 1<<63
}

// key returns a member's key in the tree, which is valid until the command ends.
func (z *zset) key(m scored) []byte {
	return append(binary.BigEndian.AppendUint64(z.k.temp(scoreBytes+len(m.member)), scoreOrder(m.score)), m.member...)
}

// parseScored is the inverse of zset.key.
func parseScored(key []byte) scored {
	order := binary.BigEndian.Uint64(key)
	if order>>63 == 0 {
		return scored{key[scoreBytes:], math.Float64frombits(^order)}
	}
	return scored{key[scoreBytes:], math.Float64frombits(order &^ (1 << 63))}
}

// memberRow returns the key of a member's row. A long member is replaced by its digest there, and follows the score in the value.
func (z *zset) memberRow(member []byte) []byte {
	if len(member) >= sha256.Size {
		digest := sha256.Sum256(member)
		member = digest[:]
	}
	return appendHashed(append(z.k.prefix(z.o, 1+cursorBytes+len(member)), subMember), member)
}

// parseMemberRow takes a row's key from the cursor on. It copies the member.
func parseMemberRow(key, value []byte) scored {
	m := parseScored(value)
	if len(m.member) == 0 {
		m.member = key[cursorBytes:]
	}
	m.member = bytes.Clone(m.member)
	return m
}

// index writes the row of the member with the given key in the tree.
func (z *zset) index(key []byte) {
	member := key[scoreBytes:]
	if len(member) < sha256.Size {
		key = key[:scoreBytes]
	}
	z.k.set(z.memberRow(member), bytes.Clone(key))
}

func (z *zset) indexAll(b batch) {
	for rest := b.entries; len(rest) > 0; {
		var key []byte
		key, _, rest = cutEntry(rest)
		z.index(key)
	}
}

func (z *zset) score(member []byte) (float64, bool) {
	if z.paged {
		row := z.k.get(z.memberRow(member))
		if row == nil {
			return 0, false
		}
		if score := parseScored(row).score; z.current(scored{member, score}) {
			return score, true
		}
		return 0, false
	}
	z.k.spend(len(z.inline) / 8)
	for rest := z.inline; len(rest) > 0; {
		var key []byte
		key, _, rest = cutEntry(rest)
		if bytes.Equal(key[scoreBytes:], member) {
			return parseScored(key).score, true
		}
	}
	return 0, false
}

// rank returns the number of members below m.
func (z *zset) rank(m scored) int {
	rank, _, _ := z.seek(z.key(m))
	return rank
}

// insert adds a member that is not in the tree. As after unlink, ranks may be out of date until save.
func (z *zset) insert(m scored) {
	key := z.key(m)
	if z.paged {
		z.stage(entry{key: key}, false)
		z.index(key)
		z.noteInserted(m.member)
		return
	}
	rank, _, _ := z.seek(key)
	z.splice(rank, rank, z.k.batchOf(entry{key: key}))
	z.pageIfLarge()
}

func (z *zset) pageIfLarge() {
	if len(z.inline) > nodeBytes {
		all := batch{z.inline, z.count}
		z.page(all)
		z.indexAll(all)
	}
}

// unlink removes a member from the tree, but leaves its row.
func (z *zset) unlink(m scored) {
	if z.paged {
		z.stage(entry{key: z.key(m)}, true)
		return
	}
	rank := z.rank(m)
	z.splice(rank, rank+1, batch{})
}

func (z *zset) unindex(member []byte) {
	if z.paged {
		z.k.delete(z.memberRow(member))
	}
}

// each visits the members with from <= rank < to.
func (z *zset) each(from, to int, reverse bool, visit func(scored)) {
	z.walk(from, to, reverse, func(e entry) bool {
		visit(parseScored(e.key))
		return true
	})
}

func (z *zset) members() []scored { return z.slice(0, z.count) }

func (z *zset) slice(from, to int) []scored {
	z.k.spend((to - from) * holdWork)
	members := make([]scored, 0, to-from)
	z.each(from, to, false, func(m scored) { members = append(members, m) })
	return members
}

// removeRange removes the members with from <= rank < to, saves, and sends the event. If few remain, it writes those anew
// instead. A caller that has read the members passes them.
func (z *zset) removeRange(event string, from, to int, members []scored) {
	removed, kept := to-from, z.count-(to-from)
	switch {
	case removed == 0:
		return
	case kept == 0 && removed > 1, removed >= rebuildFrom && kept < removed && z.affordsRebuild(from, to):
		z.k.spend(kept * writeWork)
		others := append(z.slice(0, from), z.slice(to, z.count)...)
		z.reset()
		z.fill(others)
	case z.paged && z.k.Level >= feature.Level7 && !z.k.affords(removed*memberRowMemory):
		z.spendOnLeaves(z.top(), z.height, from, to)
		z.unindexLater(from, to)
		z.splice(from, to, batch{})
	default:
		if z.paged {
			z.k.spend(removed * (writeWork - holdWork))
			if members == nil && z.k.removal() != nil {
				z.k.spend(removed * holdWork)
				z.each(from, to, false, func(m scored) { z.unindex(m.member) }) // a slice would keep all their leaves in memory
			} else if members == nil {
				members = z.slice(from, to)
			}
			for _, m := range members {
				z.unindex(m.member)
			}
		}
		z.splice(from, to, batch{})
	}
	z.save()
	z.k.notifyRemoval(keyevent.ZSet, event, z.o)
}

// affordsRebuild reports whether the members outside a range can be written anew.
func (z *zset) affordsRebuild(from, to int) bool {
	return z.k.affordsRebuild(memberRowMemory, func(visit visitor) {
		z.walk(0, from, false, visit)
		z.walk(to, z.count, false, visit)
	})
}

// fill gives an empty sorted set its members, which are in order.
func (z *zset) fill(members []scored) {
	var b batch
	for _, m := range members {
		b.add(z.k, entry{key: z.key(m)})
	}
	z.inline, z.count = b.entries, b.count
	z.pageIfLarge()
}

func (k *Keyspace) storeZSet(event string, key []byte, members []scored) Value {
	k.spend(len(members) * writeWork)
	slices.SortFunc(members, compareScored)
	z := &zset{k.treeOf(k.overwrite(key))}
	z.fill(members)
	z.save()
	k.notifyStore(keyevent.ZSet, event, z.o)
	return Int(len(members))
}

func (z *zset) save() { z.k.saveTrees(z.o, KindZSet, &z.tree) }

// double returns a score as a reply, which it counts against Room.
func (k *Keyspace) double(score float64) Value {
	v := k.score(score)
	k.reserve(len(v.Bytes))
	return v
}

// appendScored appends a member, and its score if withScore, to a reply.
func (k *Keyspace) appendScored(values []Value, m scored, withScore bool) []Value {
	values = append(values, k.bulk(m.member))
	if withScore {
		values = append(values, k.double(m.score))
	}
	return values
}

func scoredReply(values []Value, withScores bool) Value {
	if withScores {
		return Pairs(values)
	}
	return Array(values)
}
