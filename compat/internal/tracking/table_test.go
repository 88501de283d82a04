package tracking

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

// TestCacheIsNeverStale interleaves the planning, running and replying of a client's commands with
// other clients' writes. A key that no command in flight uses must be current or not cached.
func TestCacheIsNeverStale(t *testing.T) {
	type command struct {
		key    string
		access Access
		saw    int
	}
	r, hits := rand.New(rand.NewPCG(testenv.Seed(t), 0)), 0
	for _, table := range []*Table{{}, {Broadcast: true}} {
		var commands []command
		stored, cache, ran, replied := map[string]int{}, map[string]int{}, 0, 0
		write := func(key string) {
			stored[key]++
			if r.IntN(50) == 0 && table.ChangedAll() {
				clear(cache)
			} else if table.Changed(key) {
				delete(cache, key)
			}
		}
		for range 20000 {
			switch key, n := strconv.Itoa(r.IntN(4)), r.IntN(9); {
			case n == 0:
				write(key)
			case n < 3:
				commands = append(commands, command{key: key, access: Access(r.IntN(int(All)))})
				table.Use(uint64(len(commands)), key, commands[len(commands)-1].access)
			case n < 6 && ran < len(commands):
				c := &commands[ran]
				c.saw, ran = stored[c.key], ran+1
				if c.access == Write {
					write(c.key)
				}
			case replied < ran:
				c := commands[replied]
				replied++
				if c.access != Write {
					cache[c.key] = c.saw
				}
				keys, _ := table.Replied(uint64(replied))
				for _, key := range keys {
					delete(cache, key)
				}
				if value, cached := cache[c.key]; cached && value != stored[c.key] {
					t.Fatalf("key %s is stale after its reply", c.key)
				}
			}
			for key, value := range cache {
				hits++
				if value != stored[key] && !slices.ContainsFunc(commands[replied:], func(c command) bool { return c.key == key }) {
					t.Fatalf("key %s is stale", key)
				}
			}
		}
	}
	if hits < 1000 {
		t.Errorf("only %d cached values were checked", hits)
	}
}
