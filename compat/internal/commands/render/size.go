package render

import (
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// The memory that an entry and a field take beside their contents.
const entryOverhead, fieldOverhead = 128, 16

// EntryBytes estimates the memory that entries use, which is more than their size in a reply.
func EntryBytes(list []proto.StreamEntry) (n int) {
	for i := range list {
		n += entryOverhead
		for _, f := range list[i].Fields {
			n += len(f) + fieldOverhead
		}
	}
	return n
}

// ContentBytes estimates the memory that the entries and values of a result use.
func ContentBytes(s *proto.StreamResult) (n int) {
	if s == nil {
		return 0
	}
	for i := range s.Reads {
		n += EntryBytes(s.Reads[i].Entries)
	}
	n += EntryBytes(s.Entries) + len(s.Value)
	for i := range s.Exec {
		n += ContentBytes(s.Exec[i].Result.Stream)
		if a := s.Exec[i].Answer; a != nil && a.Stream != nil {
			for k := range a.Stream.Reads {
				n += EntryBytes(a.Stream.Reads[k].Entries)
			}
			n += len(a.Stream.Value)
		}
	}
	return n
}

// Unloaded returns the large entries whose bodies must be loaded from their stored parts. It omits a message published over HTTP that
// exceeds XADD's size limit, because the reply shows only that message's size.
func Unloaded(entries []*proto.StreamEntry) []*proto.StreamEntry {
	return slices.DeleteFunc(entries, func(s *proto.StreamEntry) bool {
		l := s.Parts().Large
		return !l.Fields && l.Bytes > limits.StreamEntryBytesMax
	})
}

// PartBytes returns the size of the bodies of large entries.
func PartBytes(entries []*proto.StreamEntry) (n int64) {
	for _, s := range entries {
		n += s.Parts().Large.Bytes
	}
	return n
}
