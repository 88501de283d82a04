package kv

import (
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

// scarce returns a keyspace without memory to spare.
func scarce(t *testing.T) *memory {
	m := newMemory(t)
	m.Budget = &Budget{Command: limits.CommandWorkMax, Removal: &Removal{}}
	return m
}

func numbered(i int) []string {
	return []string{strconv.Itoa(i), strings.Repeat("m", 40*btoi(i%7 == 0)) + strconv.Itoa(i)}
}

func (m *memory) sweepSteps(n int) {
	for ; n > 0 && m.Sweeper.Next() <= m.Now; n-- {
		if _, err := m.Sweep(limits.ExpirePerEntryMax); err != nil {
			m.tb.Fatal(err)
		}
	}
}

func TestStaleRowsAreInvisibleAndSwept(t *testing.T) {
	const n = 54_000
	lazy, eager, r := scarce(t), newMemory(t), rand.New(rand.NewPCG(testenv.Seed(t), 0))
	both := func(command string) {
		t.Helper()
		lazy.want(command, show(eager.do(strings.Fields(command)...)))
	}
	lazy.Room, eager.Room = 64<<20, 64<<20
	lazy.fill("ZADD", "z", n, numbered)
	eager.fill("ZADD", "z", n, numbered)
	for _, removal := range []string{"ZREMRANGEBYSCORE z 1000 17999", "ZREMRANGEBYRANK z -17000 -1"} {
		before := lazy.rows.writes
		both(removal)
		if lazy.rows.writes-before > 1000 {
			t.Errorf("%s changed %d rows", removal, lazy.rows.writes-before)
		}
		commands := []string{"ZSCORE z @", "ZRANK z @", "ZADD z # @", "ZADD z CH 1 @ # @ 2 @", "ZADD z XX CH 5 @", "ZINCRBY z 1 @", "ZREM z @ @", "ZADD other 1 @"}
		for i := range 500 {
			m := numbered(r.IntN(n))
			both(strings.NewReplacer("#", m[0], "@", m[1]).Replace(commands[r.IntN(len(commands))]))
			lazy.sweepSteps(btoi(i%10 == 0))
		}
		for _, command := range []string{"ZSCAN z 0 COUNT 100000 MATCH *77", "ZINTER 2 other z WITHSCORES", "COPY z copy REPLACE", "ZCARD copy"} {
			both(command)
		}
	}
	both("RENAME z k")
	before, _ := lazy.Stat(Key{Name: []byte("k")})
	lazy.Version++
	lazy.sweepSteps(1000)
	if after, _ := lazy.Stat(Key{Name: []byte("k")}); after != before || lazy.Sweeper.Next() <= lazy.Now {
		t.Errorf("the sweep has not ended, or has changed the key from %+v to %+v", before, after)
	}
	lazy.checkRows("k")
	lazy.checkRows("copy")
	both("ZRANGE k 0 -1 WITHSCORES")
}

func TestStaleRowsGoWithTheLastMember(t *testing.T) {
	for _, level := range []uint32{feature.Level6, feature.Level7} {
		m := scarce(t)
		m.Level = level
		m.fill("ZADD", "z", 34_000, numbered)
		m.want("ZREMRANGEBYRANK z 17000 -1", "17000")
		if level < feature.Level7 {
			m.checkRows("z")
		}
		m.fill("ZREM", "z", 17_000, func(i int) []string { return numbered(i)[1:] })
		if n := m.rows.Len(); n != 1 {
			t.Errorf("level %d: %d rows remain beside the last ID", level, n-1)
		}
	}
}

func TestRemovalDoesNotCopyWhatRemains(t *testing.T) {
	m := scarce(t)
	m.fill("RPUSH", "l", 40_000, func(i int) []string { return []string{strings.Repeat("v", 1+999*btoi(i >= 1100))} })
	for _, c := range [][2]string{{"LREM l 0 v", "1100"}, {"LTRIM l 0 1999", "OK"}} {
		before := m.rows.writes
		kept := m.rows.written
		m.want(c[0], c[1])
		if m.rows.written-kept > int(m.do("LLEN", "l").Int)*500 {
			t.Errorf("%s wrote %d bytes in %d rows", c[0], m.rows.written-kept, m.rows.writes-before)
		}
		m.checkRows("l")
	}
}
