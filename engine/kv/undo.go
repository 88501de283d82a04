package kv

import (
	"bytes"
	"slices"
)

// Pops reports whether the command hands elements to its client and keeps no copy, unlike a move.
func (c *Command) Pops() bool {
	switch c.Name {
	case "lpop", "rpop", "blpop", "brpop", "lmpop", "blmpop", "zpopmin", "zpopmax", "bzpopmin", "bzpopmax", "zmpop", "bzmpop", "spop":
		return true
	}
	return false
}

// A source is where a pop has taken its elements. The numbers are stored: append only.
type source uint8

const (
	listHead source = 1 + iota
	listTail
	sortedSet
	plainSet
)

func (s source) kind() Kind {
	return [...]Kind{listHead: KindList, listTail: KindList, sortedSet: KindZSet, plainSet: KindSet}[s]
}

// width is the number of arguments for one element.
func (s source) width() int { return 1 + btoi(s == sortedSet) }

// restore returns the beginning of the command that puts elements back. A member that was added again keeps its new score.
func (s source) restore(key []byte) [][]byte {
	if s == sortedSet {
		return [][]byte{[]byte("zadd"), key, []byte("nx")}
	}
	return [][]byte{[]byte([...]string{listHead: "lpush", listTail: "rpush", plainSet: "sadd"}[s]), key}
}

// popped returns what a command with Pops has removed, as arguments for source.restore. They are appended to the empty slice room.
func popped(cmd *Command, args [][]byte, reply *Value, room [][]byte) (from source, key []byte, elements [][]byte) {
	key, elements = args[1], appendLeaves(room, reply)
	if len(elements) == 0 {
		return 0, nil, nil
	}
	if cmd.Awaits != KindNone || cmd.NumKeys != 0 { // the reply names one of several keys
		key, elements = elements[0], elements[1:]
	}
	slices.Reverse(elements) // this also puts each score before its member
	switch cmd.Name {
	case "lpop", "blpop":
		from = listHead
	case "rpop", "brpop":
		from = listTail
	case "lmpop", "blmpop":
		keys, _ := parseInt(args[cmd.NumKeys])
		from = listTail
		if bytes.EqualFold(args[cmd.NumKeys+int(keys)+1], []byte("left")) {
			from = listHead
		}
	case "spop":
		from = plainSet
	default:
		from = sortedSet
	}
	return from, key, elements
}

func appendLeaves(dst [][]byte, v *Value) [][]byte {
	if v.Type == TypeBulk || v.Type == TypeDouble {
		return append(dst, v.Bytes)
	}
	for i := range v.Items {
		dst = appendLeaves(dst, &v.Items[i])
	}
	return dst
}

// UndoPop returns the command that reverses a pop with the given encoded reply. It is nil if nothing has left the keyspace.
func UndoPop(args [][]byte, reply []byte) [][]byte {
	cmd := Lookup(args[0])
	v, err := Decode(reply)
	if err != nil || !cmd.Pops() {
		return nil
	}
	from, key, elements := popped(cmd, args, &v, nil)
	if elements == nil {
		return nil
	}
	return append(from.restore(key), elements...)
}
