package replica

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/datadir"
)

// Durability "all" requires the intended number of zones: the number of voters, or the number stored under this key of the replicated
// configuration if that is larger. The key is written before a member's removal, a recovery or a restore reduces the voters, and only
// SetIntendedZones lowers it.
const (
	clusterTable = "cluster"
	zonesKey     = "zones"
)

// zonesDocument is the replicated record of the fewest zones that durability "all" requires. It is zero while there is none.
type zonesDocument struct {
	zones    int
	revision uint64
}

// PutZones returns the command that sets the fewest zones that durability "all" requires.
func PutZones(zones int) *proto.Document {
	return &proto.Document{Table: clusterTable, Key: zonesKey, Value: strconv.AppendInt(nil, int64(zones), 10)}
}

// KeepZones returns the command that records how many zones durability "all" requires, unless a number is recorded already.
func KeepZones(zones int) *proto.Document { return zonesDocument{}.raise(zones) }

// raise returns the command that replaces d, the recorded number of zones that durability "all" requires. The command fails if the record
// has changed meanwhile.
func (d zonesDocument) raise(zones int) *proto.Document {
	put := PutZones(zones)
	put.IfRevision, put.IfAbsent = d.revision, d.revision == 0
	return put
}

// loadZones reads the number of zones that durability "all" requires from the applied state.
func (r *Replica) loadZones() {
	var d zonesDocument
	stored, err := query.With(r.Engine.Query, query.Document{Table: clusterTable, Key: zonesKey})
	if stored != nil {
		d.revision = stored.Revision
		d.zones, err = strconv.Atoi(string(stored.Value))
	}
	if err != nil {
		r.log.Error("cannot read the intended number of zones", "error", err)
	}
	r.zones.Store(&d)
}

// RecordedZones returns the recorded number of zones that durability "all" requires, or 0 if there is none.
func (r *Replica) RecordedZones() int { return r.zones.Load().zones }

// recordZones raises the recorded number of zones that durability "all" requires to the current number of voters. The leader calls it
// before it removes a voter, so that the removal does not lower the requirement.
func (r *Replica) recordZones(ctx context.Context) error {
	for {
		d, voters := r.zones.Load(), len(r.Voters())
		if d.zones >= voters {
			return nil
		}
		if err := r.Urgently(ctx, d.raise(voters)); err != nil {
			return errs.Of(errs.NotLeader).With(err) // safe to retry: whether or not the zone count was recorded, no member was removed
		}
		if r.zones.Load() == d {
			return errs.New(errs.Internal, "cannot record the intended number of zones")
		}
	}
}

// StepZones raises the recorded number of required zones if it is below the number of voters. A forced recovery (Recover) can leave the
// number too low, because it does not replay the log and so writes a number only if none is recorded.
func (r *Replica) StepZones() {
	if d, voters := r.zones.Load(), len(r.Voters()); d.revision != 0 && d.zones < voters {
		r.Service.Urge(d.raise(voters), nil)
	}
}

// Joining returns the names of the nodes that may add a zone: non-voters in a zone without a voter, and invited nodes.
func (r *Replica) Joining() (names []string) {
	invited := r.cfg.Directory.Invitations(time.Now())
	voters := r.Voters()
	for _, s := range r.Configuration().Servers {
		id := proto.NodeID(s.ID)
		delete(invited, datadir.NameOf(id))
		sameZone := func(voter proto.NodeID) bool { return r.cfg.Directory.Zone(voter) == r.cfg.Directory.Zone(id) }
		if !slices.ContainsFunc(voters, sameZone) {
			names = append(names, datadir.NameOf(id))
		}
	}
	names = slices.AppendSeq(names, maps.Keys(invited))
	slices.Sort(names)
	return names
}

// MissingZones describes a cluster that has fewer voters than intended. joining is the result of Joining.
func MissingZones(voters, intended int, joining []string) string {
	if voters+len(joining) >= intended {
		return fmt.Sprintf("the cluster has %d of its %d intended zones, and waits for %s to join", voters, intended, strings.Join(joining, " and "))
	}
	return fmt.Sprintf("the cluster has %d of its %d intended zones: add a node, or lower the number with: tercet cluster zones %d",
		voters, intended, voters)
}
