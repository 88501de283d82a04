package proto

import (
	"slices"

	"tercet.dev/tercet/engine/kv"
)

// StreamQuery is the part of a Query that only stream and key queries have. Package query packs it.
type StreamQuery struct {
	Consumer           string
	Start, End         StreamID
	Reverse            bool
	Count, Total, Size uint64
	MinIdle            int64 // milliseconds
	Full               bool
	Streams            []StreamPosition
	Keys               []string
	Cursor             uint64
	Match              string
	Type               string
	Entries            []StreamEntry
}

func (q *StreamQuery) layout(f coder) coder {
	page := len(q.Entries) > 0
	f = f.flags(&q.Reverse, &q.Full, &page)
	if page {
		f = f.entries(&q.Entries)
	}
	f = f.require(page == (len(q.Entries) > 0)).text(&q.Consumer).id(&q.Start).id(&q.End).uvarint(&q.Count, &q.Total, &q.Size).varint(&q.MinIdle)
	return list(f, &q.Streams, 4, (*StreamPosition).layout).texts(&q.Keys).uvarint(&q.Cursor).text(&q.Match, &q.Type)
}

// StreamAnswer is the part of an Answer that only stream and key queries have.
type StreamAnswer struct {
	Reads   []StreamRead
	Count   uint64
	Info    *StreamInfo
	Pending *PendingInfo
	Keys    []KeyInfo
	// Next is the cursor at which to continue a scan, or 0 at the end.
	Next   uint64
	Value  []byte
	Parked []ParkedEntry

	// Work is the query's cost in keys examined and pattern-matching steps, which the reply's size does not show. It is not encoded.
	Work int
}

func (a *StreamAnswer) layout(f coder) coder {
	info, pending, value := a.Info != nil, a.Pending != nil, a.Value != nil
	f = f.flags(&info, &pending, &value).reads(&a.Reads).uvarint(&a.Count)
	if info {
		f = allocate(&a.Info).layout(f)
	}
	if pending {
		f = allocate(&a.Pending).layout(f)
	}
	f = list(f, &a.Keys, 5, (*KeyInfo).layout).uvarint(&a.Next)
	if value {
		f = f.bytes(&a.Value)
	}
	return f.parkedEntries(&a.Parked)
}

// HasEntries reports whether a read returned any entries.
func (a *StreamAnswer) HasEntries() bool {
	return a != nil && slices.ContainsFunc(a.Reads, func(r StreamRead) bool { return len(r.Entries) > 0 })
}

// ParkedEntry is a dead letter. Entry.Idle is the time since it was dead-lettered, and Entry.Count its delivery count.
type ParkedEntry struct {
	Entry StreamEntry
	// Error is the last reason a release gave, empty if there was none.
	Error string
}

// parkedEntries encodes or decodes dead letters: the list of their entries, then the error text of each.
func (f coder) parkedEntries(v *[]ParkedEntry) coder {
	var entries []StreamEntry
	for _, p := range *v {
		entries = append(entries, p.Entry)
	}
	f = f.entries(&entries)
	for i, entry := range entries {
		if f.decoding {
			*v = append(*v, ParkedEntry{Entry: entry})
		}
		f = f.text(&(*v)[i].Error)
	}
	return f
}

// KeyType is what a key holds.
type KeyType uint8

// String returns the type name as TYPE reports it.
func (k KeyType) String() string {
	return kv.Kind(max(slices.Index(KeyTypes[:], k), 0)).String()
}

// The types of keys.
const (
	KeyNone      KeyType = 0
	KeyStream    KeyType = 1
	KeyString    KeyType = 2
	KeyList      KeyType = 3
	KeySet       KeyType = 4
	KeySortedSet KeyType = 5
	KeyHash      KeyType = 6
)

// KeyInfo describes a key; one that does not exist has KeyNone.
type KeyInfo struct {
	Name string
	Type KeyType
	// TTL is how many milliseconds are left, negative for no deadline; ExpiresAt the Unix time in milliseconds.
	TTL, ExpiresAt int64
	// Version changes with every change of the key, for WATCH.
	Version uint64
}

func (k *KeyInfo) layout(f coder) coder {
	return f.text(&k.Name).byte((*uint8)(&k.Type)).varint(&k.TTL, &k.ExpiresAt).uvarint(&k.Version)
}

// Expired reports whether the key has expired and is still stored. Its deletion will change its Version.
func (k *KeyInfo) Expired() bool { return k.Version&LapsedVersion != 0 }

// LapsedVersion is a bit set in the version of a key that has expired but is still stored. It makes that version differ from those
// before the expiry and after the deletion.
const LapsedVersion = 1 << 63

// StreamInfo is XINFO STREAM.
type StreamInfo struct {
	Length                uint64
	Last                  StreamID // XINFO's last-generated-id
	MaxDeleted            StreamID
	EntriesAdded          uint64
	FirstID               StreamID // recorded-first-entry-id, 0-0 when empty
	GroupCount            int
	First, Final          *StreamEntry // first-entry and last-entry, nil when empty
	Entries               []StreamEntry
	Groups                []StreamGroupInfo
	RadixKeys, RadixNodes uint64 // radix-tree-keys, radix-tree-nodes: as if nodes had 100 entries
}

func (s *StreamInfo) layout(f coder) coder {
	f = f.uvarint(&s.Length).id(&s.Last).id(&s.MaxDeleted).uvarint(&s.EntriesAdded).id(&s.FirstID)
	f = f.int(1<<31, &s.GroupCount).uvarint(&s.RadixKeys, &s.RadixNodes)
	var ends []StreamEntry
	if s.First != nil && s.Final != nil {
		ends = []StreamEntry{*s.First, *s.Final}
	}
	f = f.entries(&ends)
	f = f.require(len(ends) == 0 || len(ends) == 2)
	if f.decoding && len(ends) == 2 {
		s.First, s.Final = &ends[0], &ends[1]
	}
	return list(f.entries(&s.Entries), &s.Groups, 9, (*StreamGroupInfo).layout)
}

// StreamGroupInfo is one group of XINFO.
type StreamGroupInfo struct {
	Name          string
	LastDelivered StreamID
	// EntriesRead and Lag are negative when unknown.
	EntriesRead, Lag int64
	Pending          uint64
	ConsumerCount    int
	// Entries are the group's pending entries and Consumers its consumers, in XINFO STREAM FULL and XINFO CONSUMERS.
	Entries   []PendingEntry
	Consumers []ConsumerInfo
}

func (g *StreamGroupInfo) layout(f coder) coder {
	f = f.text(&g.Name).id(&g.LastDelivered).varint(&g.EntriesRead, &g.Lag).uvarint(&g.Pending).int(1<<31, &g.ConsumerCount)
	return f.pendingEntries(&g.Entries).consumers(&g.Consumers)
}

// ConsumerInfo is one consumer of XINFO. Times are Unix ms; ActiveAt is negative before its first delivery.
type ConsumerInfo struct {
	Name             string
	Pending          uint64
	SeenAt, ActiveAt int64
	// Idle and Inactive are milliseconds; Inactive is negative if ActiveAt is.
	Idle, Inactive int64
	Entries        []PendingEntry
}

func (f coder) consumers(v *[]ConsumerInfo) coder {
	return list(f, v, 7, func(c *ConsumerInfo, f coder) coder {
		return f.text(&c.Name).uvarint(&c.Pending).varint(&c.SeenAt, &c.ActiveAt, &c.Idle, &c.Inactive).pendingEntries(&c.Entries)
	})
}

// PendingInfo is XPENDING.
type PendingInfo struct {
	Total     uint64
	Min, Max  StreamID
	Consumers []ConsumerInfo // the consumers with pending entries, by name; only Name and Pending are set
	Entries   []PendingEntry
}

func (p *PendingInfo) layout(f coder) coder {
	return f.uvarint(&p.Total).id(&p.Min).id(&p.Max).consumers(&p.Consumers).pendingEntries(&p.Entries)
}

// PendingEntry is one pending entry.
type PendingEntry struct {
	ID       StreamID
	Consumer string // empty if the entry was released or its HTTP lease expired
	// Idle is in milliseconds and DeliveredAt in Unix ms. They are -1 and 0 for an entry without an owner.
	Idle, DeliveredAt int64
	Count             uint64
}

func (f coder) pendingEntries(v *[]PendingEntry) coder {
	return list(f, v, 6, func(p *PendingEntry, f coder) coder {
		return f.id(&p.ID).text(&p.Consumer).varint(&p.Idle, &p.DeliveredAt).uvarint(&p.Count)
	})
}
