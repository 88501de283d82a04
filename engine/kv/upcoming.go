package kv

import (
	"slices"
	"strconv"
	"strings"
)

// upcomingBytesMax bounds the elements that Upcoming reads.
const upcomingBytesMax = 64 << 10

// A PopEnd is the end of a list or sorted set from which a command pops.
type PopEnd uint8

// The ends.
const (
	NoEnd PopEnd = iota
	ListHead
	ListTail
	LowestScore
)

// EndOf returns the end of its first key from which a command takes an element, as job queues do.
func EndOf(cmd *Command, args [][]byte) PopEnd {
	switch cmd.Name {
	case "lpop":
		return ListHead
	case "rpop", "rpoplpush":
		return ListTail
	case "lmove":
		if strings.EqualFold(string(args[3]), "left") {
			return ListHead
		}
		return ListTail
	case "zpopmin":
		return LowestScore
	}
	return NoEnd
}

// Upcoming returns the header rows of the keys that are named by prefix and the elements of a queue. It takes count
// elements, in the order of their pops, after the next skip. It returns nil if they are long or unreadable.
func (k *Keyspace) Upcoming(queue []byte, end PopEnd, skip, count int, prefix []byte) (rows [][]byte) {
	peek := Keyspace{Rows: k.Rows, Level: k.Level, DB: k.DB, Now: k.Now, Wall: k.Wall, Room: upcomingBytesMax}
	list, from, to := cmdLRange, skip, skip+count-1
	switch end {
	case ListTail:
		from, to = -to-1, -from-1
	case LowestScore:
		list = Lookup([]byte("zrange")).Run
	case NoEnd, ListHead:
	}
	args := [][]byte{[]byte("zrange"), queue, strconv.AppendInt(nil, int64(from), 10), strconv.AppendInt(nil, int64(to), 10)}
	_, _ = peek.guard(func() Value { // the commands that need these rows report any error
		for _, element := range list(&peek, args).Items {
			header := append(slices.Clone(peek.spaceOf(k.DB)), rowHeader)
			rows = append(rows, appendHashed(header, slices.Concat(prefix, element.Bytes)))
		}
		return Null
	})
	if end == ListTail {
		slices.Reverse(rows)
	}
	return rows
}
