package kv

import (
	"encoding/binary"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/kv/kvtest"
)

// hashingRows hashes its writes in their order, as the engine does.
type hashingRows struct {
	Rows
	digest *xxhash.Digest
}

func (r hashingRows) note(change byte, key, value []byte) {
	r.digest.Write(binary.AppendUvarint(binary.AppendUvarint([]byte{change}, xxhash.Sum64(key)), xxhash.Sum64(value)))
}

func (r hashingRows) Set(key, value []byte) { r.note('s', key, value); r.Rows.Set(key, value) }
func (r hashingRows) Delete(key []byte)     { r.note('d', key, nil); r.Rows.Delete(key) }
func (r hashingRows) Drop(prefix []byte)    { r.note('p', prefix, nil); r.Rows.Drop(prefix) }

// TestLevelThreeIsUnchanged pins the replies and the writes of feature level 3. The digest is that of this test in release 0.2.0,
// with today's kvtest.
func TestLevelThreeIsUnchanged(t *testing.T) {
	digest := xxhash.New()
	for seed := range uint64(8) {
		r := rand.New(rand.NewPCG(seed, 0))
		g, m := kvtest.Generator{Rand: r, Large: seed < 3, LevelThree: true}, newMemory(t)
		m.Level, m.Rows, m.Sweeper = FirstLevel, hashingRows{m.rows, digest}, new(Sweeper)
		long := strings.Repeat("long", 5000)
		for i := range 1000 {
			args := g.Command()
			if i%10 == 0 {
				key := func() string {
					return []string{"str", "hash", "list", "set", "zset"}[r.IntN(5)] + string(rune('1'+r.IntN(2)))
				}
				others := [][]string{
					{"COPY", key(), key(), "REPLACE"}, {"RENAME", key(), key()}, {"MOVE", key(), "1"}, {"PEXPIRE", key(), "30", "LT"}, {"PERSIST", key()},
					{"MEMORY", "USAGE", key()}, {"HSET", "hash1", "long", long}, {"RPUSH", "list1", long}, {"APPEND", "str1", long},
					{"SPOP", "set1", "2"}, {"HRANDFIELD", "hash1", "-3"}, {"ZRANGE", "zset1", "[1", "(m", "BYLEX"}, {"HSCAN", "hash1", "0"},
				}
				args = others[r.IntN(len(others))]
			}
			reply := m.do(args...)
			digest.Write(reply.AppendTo(nil))
			m.Now, m.Version = m.Now+1, m.Version+1
			if _, err := m.Sweep(1); err != nil {
				t.Fatal(err)
			}
		}
	}
	if got := digest.Sum64(); got != 0x88bb007eed5b75a3 {
		t.Errorf("the digest is %#x", got)
	}
}
