package kv

import (
	"cmp"
	"strconv"

	"tercet.dev/tercet/internal/input/glob"
)

// elementScan is one step of HSCAN, SSCAN or ZSCAN. A paged collection is visited in the order of its names' hashes, and the cursor
// is the next hash, so it holds through any change, on any node. An inline one is returned whole.
type elementScan struct {
	k       *Keyspace
	pattern string
	// left is the number of elements that COUNT still allows.
	left   int64
	paired bool

	// previous is the hash of the last visited element, if any, and next the cursor of the reply.
	previous, next uint64
	started        bool
	items          []Value
}

// cmdScanElements returns HSCAN, SSCAN or ZSCAN.
func cmdScanElements(kind Kind) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		cursor, err := strconv.ParseUint(string(args[2]), 10, 64)
		if err != nil {
			fail("ERR invalid cursor")
		}
		s := elementScan{k: k, pattern: "*", left: 10, paired: kind != KindSet}
		o := k.openAs(args[1], kind)
		if o.kind != KindNone {
			s.parse(args[3:], kind)
		}
		switch cursor &= cursorMax; o.kind {
		case KindZSet:
			(&zset{k.treeOf(o)}).scan(&s, cursor)
		case KindSet:
			(&dict{k.treeOf(o), kind}).scan(&s, cursor, nil)
		case KindHash:
			k.hashOf(o).scan(&s, cursor)
		}
		return Array([]Value{Bulk(strconv.AppendUint(nil, s.next, 10)), Array(s.items)})
	}
}

func (s *elementScan) parse(args [][]byte, kind Kind) {
	for i := 0; i < len(args); i++ {
		switch option, more := lower(args[i]), i+1 < len(args); {
		case option == "count" && more:
			i++
			s.left = intArg(args[i])
			if s.left < 1 {
				fail(errSyntax)
			}
		case option == "match" && more:
			i++
			s.pattern = string(args[i])
		case option == "novalues" && kind != KindHash:
			fail("ERR NOVALUES option can only be used in HSCAN")
		case option == "noscores" && kind != KindZSet:
			fail("ERR NOSCORES option can only be used in ZSCAN")
		case option == "novalues", option == "noscores":
			s.paired = false
		default:
			fail(errSyntax)
		}
	}
}

// admits reports whether the step goes on to an element of a paged collection. It ends early rather than exceed a limit, but never
// between elements with the same hash.
func (s *elementScan) admits(hash uint64, size int) bool {
	if s.started && hash != s.previous && (s.left <= 0 || s.k.replied+size > s.k.Room/2 || s.k.work > workMax/16) {
		s.next = hash
		return false
	}
	s.previous, s.started = hash, true
	s.left--
	return true
}

// add adds a name to the reply if it matches the pattern. It reports whether the value must follow.
func (s *elementScan) add(name []byte) bool {
	if s.pattern != "*" {
		steps := 0
		matches := glob.MatchCounting(s.pattern, string(name), &steps)
		s.k.spend(steps)
		if !matches {
			return false
		}
	}
	s.items = append(s.items, s.k.bulk(name))
	return s.paired
}

// scan takes a step through a set, or through the fields of h.
func (d *dict) scan(s *elementScan, cursor uint64, h *hash) {
	from := 0
	if d.paged {
		from, _, _ = d.seek(appendCursor(nil, cursor))
	}
	d.walk(from, d.count, false, func(e entry) bool {
		f := parseField(e)
		if d.paged && !s.admits(cursorAt(e.key), len(e.key)+f.size) {
			return false
		}
		if !d.k.due(f.expiry) && s.add(d.name(e.key)) {
			s.items = append(s.items, h.valueReply(f))
		}
		return true
	})
}

func (h *hash) scan(s *elementScan, cursor uint64) {
	d := h.fields
	if !d.paged && d.o.blobs > 0 {
		// Its values may not fit in one reply, so it is scanned like a paged tree of one leaf.
		d.inline, d.paged = d.k.hashedBatch(d.entries()).entries, true
	}
	d.scan(s, cursor, h)
}

func (z *zset) scan(s *elementScan, cursor uint64) {
	var found []scored
	if !z.paged {
		found = z.members()
	} else {
		prefix := append(z.k.prefix(z.o, 1+cursorBytes), subMember)
		resume := z.k.scanHashed(prefix, cursor, func(key, value []byte) bool {
			// Nothing may fail in here, inside the store's iterator. The size counts until the members are added below.
			m := parseMemberRow(key, value)
			if !s.admits(cursorAt(key), len(m.member)) {
				return false
			}
			z.k.replied += len(m.member) + 4*replyOverhead
			found = append(found, m)
			return true
		})
		s.next, z.k.replied = cmp.Or(s.next, resume), 0
	}
	for _, m := range found {
		if z.current(m) && s.add(m.member) {
			s.items = append(s.items, z.k.bulk(z.k.score(m.score).Bytes))
		}
	}
}
