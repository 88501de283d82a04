package insync

import (
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/recent"
)

// A zone whose disk is slow keeps making progress, so the timeout never removes it. The leader therefore compares the
// sync times that the voters report. Load slows all disks alike, so only a difference counts.
//
// A voter is a suspect while its median sync time is SlowMargin above all others', and five times theirs. After 5 s and
// five syncs of that it is the slow zone, until PassFor has gone by without such evidence. The slow zone is out of the
// in-sync set while all other voters are in it, and a slow leader first hands over. Its State says who waits for it.

const (
	// SlowMarginDefault is how much longer than the others' a disk's syncs must take for it to be slow.
	SlowMarginDefault = 50 * time.Millisecond
	slowFactor        = 5
	// The evidence spans 5 s and five syncs. The first report already covers a second, and two slow syncs.
	slowAfter      = 5*time.Second - recent.MedianWindow
	slowAfterSyncs = 5 - (recent.MedianSamplesMin/2 + 1)
	// PassFor is how long a slow zone stays slow after the last evidence.
	PassFor = 30 * time.Second
	// probeEvery is the longest time without an entry while a disk must stay measured.
	probeEvery = 500 * time.Millisecond
	// handOverAfter lets the leader's status message tell its successor of the slow zone.
	handOverAfter = 100 * time.Millisecond
	handOverEvery = time.Minute
	// slowTimeoutSyncs is how many of its own syncs a slow zone gets in addition to the timeout. It needs that many to
	// save a new leader's term and take its first entries.
	slowTimeoutSyncs = 4
)

// Syncs is a node's report of its log's syncs, which is part of its status message.
type Syncs struct {
	// Median is the recent median sync time, or 0 if the node has not measured it yet.
	Median time.Duration `json:"median"`
	// Count is the number of syncs since the node started.
	Count uint64 `json:"count"`
}

// Disk is what the leader knows of a voter's disk. It is zero without a current status message.
type Disk struct {
	Syncs
	// Off is set if the voter does not report its syncs, which turns the rule off.
	Off bool
}

// DiskOf returns the Disk of a current status message, whose report may be nil.
func DiskOf(report *Syncs) Disk {
	if report == nil {
		return Disk{Off: true}
	}
	return Disk{Syncs: *report}
}

// SlowZone describes the voter with a slow disk, and is zero if there is none. It is part of the leader's status
// message, from which the next leader inherits it.
type SlowZone struct {
	Node proto.NodeID `json:"node"`
	// Median is the voter's sync time, and Others the highest of the other voters'.
	Median time.Duration `json:"median"`
	Others time.Duration `json:"others"`
	// Passing is set if those figures no longer show a slow disk.
	Passing bool  `json:"passing,omitempty"`
	State   State `json:"state,omitempty"`
}

// Awaits reports whether a publish that requires all zones can wait for the voter id, although it is not in sync.
func (z SlowZone) Awaits(id proto.NodeID) bool { return z.Node == id && z.State.rule().all }

// slowRule is a Policy's state for slow disks.
type slowRule struct {
	zone SlowZone
	// foundAt is when the zone became slow, and provenAt the last time at which the evidence was complete.
	foundAt, provenAt time.Time
	// term is that of the last leader from which zone was inherited.
	term    uint64
	backlog backlog

	// suspect has been the slowest by far since suspectAt, when its Syncs.Count was suspectCount.
	suspect      proto.NodeID
	suspectAt    time.Time
	suspectCount uint64

	// headAt is when the head of the log moved to head, or the last probe was due.
	head         uint64
	headAt       time.Time
	handedOverAt time.Time
}

// SlowZone returns the slow zone, as this node decided it or as its leader reported it.
func (p *Policy) SlowZone() SlowZone { return p.slow.zone }

// Inherit records the slow zone that the leader of a term has reported.
func (p *Policy) Inherit(term uint64, z SlowZone) {
	if !p.leading && term >= p.slow.term {
		p.slow.term, p.slow.zone = term, z
	}
}

// HandOver reports whether the leader self should transfer its leadership now, because its disk is slow. Call it only
// while another voter can lead, since it counts an attempt.
func (p *Policy) HandOver(now time.Time, self proto.NodeID) bool {
	s := &p.slow
	due := s.handedOverAt.IsZero() || now.Sub(s.handedOverAt) >= handOverEvery
	if !p.leading || !s.fails(self) || now.Sub(s.foundAt) < handOverAfter || !due {
		return false
	}
	s.handedOverAt = now
	return true
}

// lead starts a term with the inherited zone, whose PassFor starts again.
func (s *slowRule) lead(now time.Time) {
	s.foundAt, s.provenAt, s.suspect, s.backlog = now, now, "", backlog{}
}

// fails reports whether id is the slow zone, and its latest report is slow too.
func (s *slowRule) fails(id proto.NodeID) bool { return s.zone.Node == id && s.suspect == id }

// barred reports whether id must not rejoin the in-sync set while the cluster can do without it.
func (s *slowRule) barred(now time.Time, id proto.NodeID) bool {
	return s.suspect == id || s.zone.Node == id && now.Sub(s.provenAt) < PassFor
}

// probe reports whether the leader should append an entry, so that an idle cluster keeps measuring its disks.
func (s *slowRule) probe(now time.Time, head uint64) bool {
	if head != s.head {
		s.head, s.headAt = head, now
	}
	if s.suspect == "" && s.zone.Node == "" || now.Sub(s.headAt) < probeEvery {
		return false
	}
	s.headAt = now
	return true
}

// judgeDisks updates the suspect and the slow zone from the reports of all voters, the leader included.
func (p *Policy) judgeDisks(now time.Time, self proto.NodeID, all []Voter) {
	s := &p.slow
	if p.SlowMargin <= 0 || len(all) < 3 || slices.ContainsFunc(all, func(v Voter) bool { return v.Disk.Off }) {
		s.zone, s.suspect = SlowZone{}, ""
		return
	}
	suspect, found := p.findSuspect(all)
	// A catch-up makes the syncs of the receiver larger, and loads the disk of the sender.
	unfair := found && suspect.ID != s.zone.Node && (!p.canSpare(suspect.ID, all) ||
		suspect.ID != self && !p.inSet(suspect.ID) && p.voters[suspect.ID].lag(now) >= slowAfter)
	if !found || unfair || suspect.ID != s.suspect {
		s.suspect, s.suspectAt, s.suspectCount = suspect.ID, now, suspect.Disk.Count
	}
	if now.Sub(s.suspectAt) >= slowAfter && suspect.Disk.Count >= s.suspectCount+slowAfterSyncs {
		if suspect.ID != s.zone.Node {
			s.zone, s.foundAt, s.backlog = SlowZone{Node: suspect.ID, State: Close}, now, backlog{}
		}
		s.provenAt = now
	}
	i := slices.IndexFunc(all, func(v Voter) bool { return v.ID == s.zone.Node })
	// A zone that has passed stays close until it has rejoined, so that durability "all" is never refused.
	if i < 0 || !s.barred(now, s.zone.Node) && (p.inSet(s.zone.Node) || !s.zone.State.rule().all) {
		s.zone = SlowZone{}
		return
	}
	if s.zone.Node == self {
		s.zone.State = Close
	}
	if others, _ := slowestBut(all, s.zone.Node); others > 0 && all[i].Disk.Median > 0 {
		s.zone.Median, s.zone.Others, s.zone.Passing = all[i].Disk.Median, others, s.suspect != s.zone.Node
	}
}

// findSuspect returns the voter whose syncs are by far the slowest. Unless it is the slow zone already, every voter
// must have reported.
func (p *Policy) findSuspect(all []Voter) (Voter, bool) {
	for _, v := range all {
		others, complete := slowestBut(all, v.ID)
		known := complete || others > 0 && v.ID == p.slow.zone.Node
		if known && FarSlower(v.Disk.Median, others, p.SlowMargin) {
			return v, true
		}
	}
	return Voter{}, false
}

// FarSlower reports whether a sync time, beside another voter's, makes its disk a suspect.
func FarSlower(sync, other, margin time.Duration) bool {
	return sync >= max(other+margin, slowFactor*other)
}

// slowestBut returns the highest sync time among the voters other than id, and whether all of them have reported one.
func slowestBut(all []Voter, id proto.NodeID) (slowest time.Duration, complete bool) {
	complete = true
	for _, v := range all {
		if v.ID != id {
			slowest, complete = max(slowest, v.Disk.Median), complete && v.Disk.Median > 0
		}
	}
	return slowest, complete
}
