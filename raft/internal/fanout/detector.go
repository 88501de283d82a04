package fanout

import (
	"slices"
	"time"

	"tercet.dev/tercet/raft/internal/peer"
)

// Peer is what a node knows of another at one moment.
type Peer struct {
	ID peer.ID
	// Silent is set if nothing arrives from it, and Refusing if its port is closed, which shows that its process is down.
	Silent, Refusing bool
	// Reports is set if it has just said which nodes it is connected to. Connected has those.
	Reports   bool
	Connected []peer.ID
}

// partialFor is how long a partial partition must last. The nodes drop their connections to a dead host at different times, so
// for up to 3.5 s its death looks like one.
const partialFor = 5 * time.Second

// Detector tells a partition from the death of another node.
type Detector struct {
	Self peer.ID
	// accompanied is set if the previous check heard another node.
	accompanied bool
	// partialSince is when a partial partition began or was last reported. It is zero if there is none.
	partialSince time.Time
}

// CutOff reports whether the node has to assume that it is missing messages.
//
// A node that hears nobody reports that once, because it may be the last one alive and must go on serving. A node that is
// apart from one which is known to be alive reports that repeatedly.
func (d *Detector) CutOff(now time.Time, peers []Peer) bool {
	wasAccompanied := d.accompanied
	d.accompanied = slices.ContainsFunc(peers, func(p Peer) bool { return !p.Silent })
	switch {
	case !slices.ContainsFunc(peers, func(p Peer) bool { return d.apart(p, peers) }):
		d.partialSince = time.Time{}
	case d.partialSince.IsZero():
		d.partialSince = now
	case now.Sub(d.partialSince) >= partialFor:
		d.partialSince = now
		return true
	}
	return wasAccompanied && !d.accompanied && slices.ContainsFunc(peers, func(p Peer) bool { return !p.Refusing })
}

// apart reports whether p is alive and cannot send to this node.
func (d *Detector) apart(p Peer, peers []Peer) bool {
	if !p.Silent {
		return p.Reports && !slices.Contains(p.Connected, d.Self)
	}
	return slices.ContainsFunc(peers, func(other Peer) bool { return other.Reports && slices.Contains(other.Connected, p.ID) })
}
