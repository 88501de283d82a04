//go:build invariants

package apply

import (
	"fmt"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// Invariants turns on the checks of DESIGN.md's numbered invariants after every entry.
const Invariants = true

// CheckInvariants panics with the number of the first invariant that is violated. DESIGN.md lists the invariants.
func CheckInvariants(sh *shard.Shard) {
	assert := func(ok bool, name string, args ...any) {
		if !ok {
			panic(fmt.Sprintf("engine: invariant %s does not hold after entry %d: %v", name, sh.Store.Index, args))
		}
	}
	sh.Topics.CheckInvariants(assert)
	sh.Groups.CheckInvariants(assert)
	for _, t := range sh.Topics.ByInc {
		if sh.Store.Level >= feature.Level3 {
			s := sh.Keyspace.Stat(t.Name, 0)
			assert(s.Kind == kv.KindStream && s.Expiry == kv.Expiry{At: t.ExpireAt(), Wall: t.ExpireWall()}, "I22", t.Name, s)
		}
	}
	for id, in := range sh.Sessions.ByID {
		assert(in.ID == id && uint64(id) <= sh.Store.SessionCount && in.Lowest <= in.High && in.High-in.Lowest <= limits.SessionOpenMax, "I10", id)
		assert(sh.Store.Stamp.Cluster-in.LastActive <= sh.Advance+limits.SessionSilenceMax.Milliseconds(), "I10", id)
	}
	assert(slices.IsSorted(sh.Store.InSync.Nodes), "I11", sh.Store.InSync)
	for _, n := range sh.Store.InSync.Nodes {
		assert(slices.Contains(sh.Store.Members, proto.Member{ID: n, Voter: true}), "I11", n)
	}
}
