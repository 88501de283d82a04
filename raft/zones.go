package raft

import (
	"context"
	"fmt"
	"strconv"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

// Durability all requires the intended number of zones: the larger of the number of voters and a replicated document.
// The document is written before the voters become fewer, by a removal or by Recover, and only SetIntendedZones lowers
// it. Documents exist at every feature level, so nodes of an earlier release replicate it without knowing it.
const (
	clusterTable = "cluster"
	zonesKey     = "zones"
)

// intendedZonesMax rejects a mistyped number; Raft groups are far smaller.
const intendedZonesMax = 15

// zonesDocument is the applied document. It is zero while there is none.
type zonesDocument struct {
	zones    int
	revision uint64
}

func putZones(zones int) *engine.Document {
	return &engine.Document{Table: clusterTable, Key: zonesKey, Value: strconv.AppendInt(nil, int64(zones), 10)}
}

// raise returns the command that replaces d, and fails if the document has changed meanwhile.
func (d zonesDocument) raise(zones int) *engine.Document {
	put := putZones(zones)
	put.IfRevision, put.IfAbsent = d.revision, d.revision == 0
	return put
}

// loadZones reads the document from the applied state.
func (n *Node) loadZones() {
	var d zonesDocument
	a, err := n.eng.Query(engine.Query{Kind: engine.QueryDocuments, Table: clusterTable, Key: zonesKey})
	if err == nil && len(a.Documents) > 0 {
		d.revision = a.Documents[0].Revision
		d.zones, err = strconv.Atoi(string(a.Documents[0].Value))
	}
	if err != nil {
		n.log.Error("cannot read the intended number of zones", "error", err)
	}
	n.zones.Store(&d)
}

// recordedZones returns the number in the document, 0 if there is none.
func (n *Node) recordedZones() int { return n.zones.Load().zones }

// recordZones makes the document cover the current voters. The leader calls it before it removes one.
func (n *Node) recordZones(ctx context.Context) error {
	for {
		d, voters := n.zones.Load(), len(n.voters())
		if d.zones >= voters {
			return nil
		}
		if err := n.urgently(ctx, d.raise(voters)); err != nil {
			return errs.Of(errs.NotLeader).With(err) // whatever became of the document, nobody was removed
		}
		if n.zones.Load() == d {
			return errs.New(errs.Internal, "cannot record the intended number of zones")
		}
	}
}

// stepZones keeps an existing document from falling below the voters: Recover does not replay the log, and can only
// write the document where there is none.
func (n *Node) stepZones() {
	if d, voters := n.zones.Load(), len(n.voters()); d.revision != 0 && d.zones < voters {
		n.leader.Urge(d.raise(voters), nil)
	}
}

// SetIntendedZones sets how many zones durability all requires. The number follows the voters upwards by itself and
// stays when a member is removed, replaced or lost in a recovery; this is the only way to lower it. It cannot be less
// than the number of voters.
func (n *Node) SetIntendedZones(ctx context.Context, zones int) error {
	if zones < 1 || zones > intendedZonesMax {
		return errs.New(errs.BadRequest, "the number of zones must be from 1 to %d, not %d", intendedZonesMax, zones)
	}
	if voters := len(n.voters()); zones < voters {
		e := errs.New(errs.Precondition, "the cluster has %d voters, so it cannot be set to fewer zones", voters)
		e.Hint = "remove a node first: tercet cluster remove NODE"
		return e
	}
	r, err := n.Propose(ctx, Proposal{Command: putZones(zones).AppendTo(nil)})
	if err != nil {
		return err
	}
	if r.Code != errs.OK {
		return errs.Of(r.Code)
	}
	// So that this node's Status shows it. The change is committed even if the wait ends early.
	_ = n.waitApplied(ctx, r.Index)
	return nil
}

// missingZones describes a cluster that has fewer voters than intended.
func missingZones(voters, intended int) string {
	return fmt.Sprintf("the cluster has %d of its %d intended zones: add a node, or lower the number with: tercet cluster zones %d",
		voters, intended, voters)
}
