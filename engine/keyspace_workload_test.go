package engine

import (
	"fmt"
	"math/rand/v2"
	"strings"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

// drawKey is mostly the key for a type, and sometimes one of another type or a topic of the crash tests.
func drawKey(rng *rand.Rand, usual string) string {
	if rng.IntN(6) > 0 {
		return usual
	}
	keys := []string{"a", "b", "string", "copy", "list", "hash", "set", "zset"}
	return keys[rng.IntN(len(keys))]
}

// drawCall draws a write of any type. Collections soon outgrow their header.
func drawCall(rng *rand.Rand) *proto.Call {
	element := func() string { return fmt.Sprint(rng.IntN(60), strings.Repeat("x", 200)) }
	many := func(pairs bool) (s string) {
		for range 1 + rng.IntN(40) {
			if pairs {
				s += fmt.Sprint(" ", rng.IntN(60))
			}
			s += " " + element()
		}
		return s
	}
	anyKey := func() string { return drawKey(rng, []string{"list", "hash", "set", "zset"}[rng.IntN(4)]) }
	lines := []string{
		"incr " + drawKey(rng, "string"),
		"append " + drawKey(rng, "copy") + " " + strings.Repeat("y", 3000),
		"psetex " + drawKey(rng, "string") + " 9000 7",
		"rpush " + drawKey(rng, "list") + many(false),
		"lpush " + drawKey(rng, "list") + many(false),
		"lpop " + drawKey(rng, "list") + " 9",
		"lrem " + drawKey(rng, "list") + " 0 " + element(),
		"hset " + drawKey(rng, "hash") + many(true),
		"hdel " + drawKey(rng, "hash") + fmt.Sprint(" ", rng.IntN(60)),
		"sadd " + drawKey(rng, "set") + many(false),
		"spop " + drawKey(rng, "set") + " 5",
		"zadd " + drawKey(rng, "zset") + many(true),
		"zpopmin " + drawKey(rng, "zset") + " 7",
		"pexpire " + anyKey() + fmt.Sprint(" ", rng.IntN(60_000)),
		"rename " + anyKey() + " " + anyKey(),
		"copy " + anyKey() + " " + anyKey() + fmt.Sprint(" replace db ", rng.IntN(2)),
		"move " + anyKey() + fmt.Sprint(" ", rng.IntN(2)),
		"del " + anyKey(),
	}
	c := callOf(lines[rng.IntN(len(lines))])
	c.DB = uint8(rng.IntN(4) / 3)
	if c.DB == 1 && rng.IntN(20) == 0 {
		c.Args = fieldsOf("flushdb")
	}
	return c
}

// drawCalls draws a transaction of writes and of reads whose answers are recorded.
func drawCalls(rng *rand.Rand) *proto.Exec {
	x := &proto.Exec{}
	for range 2 + rng.IntN(8) {
		x.Ops = append(x.Ops, proto.ExecOp{Command: drawCall(rng)})
	}
	for _, q := range []*proto.Query{
		readOf("lrange list 0 3"), readOf("srandmember set"), readOf("scan 0 count 100"),
		{Kind: proto.QueryKeys, Stream: &proto.StreamQuery{Keys: []string{"a", "zset", kv.Qualify(1, "hash")}}},
	} {
		x.Ops = append(x.Ops, proto.ExecOp{Query: q})
	}
	return x
}
