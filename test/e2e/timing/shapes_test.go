package timing

import (
	"fmt"
	"slices"
	"strings"
)

// A shape is a database. It has the keys key:N, and a hash, list, set, zset, sketch and stream with the members mN. The set few has a
// hundredth of them, or at least ten. All scores are 0. The stream has the groups g, with ten pending entries, and idle.
type shape struct {
	name string
	// The members from kept on are deleted again, except that the stream keeps its first and last ones.
	members, kept int
	stringBytes   int
}

var shapes = []shape{{"small", 100, 100, 100}, {"large", 100_000, 100_000, 1 << 20}, {"deleted", 100_000, 100, 100}}

// numbered returns the words of a format for each number of a range.
func numbered(format string, from, to int) (words []string) {
	for i := from; i < to; i++ {
		words = append(words, strings.Fields(fmt.Sprintf(format, i))...)
	}
	return words
}

// fill returns the commands that create the keys.
func (s shape) fill() (commands [][]string) {
	add := func(command string, args ...string) {
		commands = append(commands, append(strings.Fields(command), args...))
	}
	each := func(command, format string, from, to int) {
		for args := range slices.Chunk(numbered(format, from, to), 1000) {
			add(command, args...)
		}
	}
	add("SET string", strings.Repeat("x", s.stringBytes))
	add("SET zeros", strings.Repeat("\x00", s.stringBytes))
	each("MSET", "key:%d value", 0, s.members)
	each("HSET hash", "m%d value", 0, s.members)
	each("ZADD zset", "0 m%d", 0, s.members)
	for _, command := range []string{"RPUSH list", "SADD set", "PFADD sketch"} {
		each(command, "m%d", 0, s.members)
	}
	each("SADD few", "m%d", 0, max(s.kept/100, 10))
	for _, id := range numbered("%d-0", 1, s.members+1) {
		add("XADD stream", id, "f", "v")
	}
	add("XGROUP CREATE stream idle $")
	add("XGROUP CREATE stream g 0")
	add("XREADGROUP GROUP g c COUNT 10 STREAMS stream >")

	each("DEL", "key:%d", s.kept, s.members)
	for _, command := range []string{"HDEL hash", "SREM set", "ZREM zset"} {
		each(command, "m%d", s.kept, s.members)
	}
	add(fmt.Sprint("LTRIM list 0 ", s.kept-1))
	each("XDEL stream", "%d-0", s.kept/2, s.members-s.kept/2)
	return commands
}
