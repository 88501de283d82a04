package raft

import (
	"context"
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/proposal"
)

// Membership changes proceed in small steps, and it is safe to stop after any of them:
//
//	AddMember n4:      n4 is invited ─ n4 asks to join ─ non-voter ─ caught up ─ voter
//	ReplaceMember n2:  n2.old is removed ─ n2 is invited ─ n2.new asks … as above
//	RemoveMember n3:   n3 is removed
//
// Invitations are spread in the nodes' status messages, so any leader can take the next step. An operator's call returns after the
// first step. A zone has one voter (decision 11): a second node stays a non-voter until the first is removed.

type joiner struct {
	id   proto.NodeID
	addr string
	at   time.Time
}

// joinRequestLife is how long a join request stays valid. A waiting node repeats it twice a second.
const joinRequestLife = 5 * time.Second

// membershipEvery is how often the leader checks for a pending membership step.
const membershipEvery = 200 * time.Millisecond

// stepMembership takes the next step of a membership change in progress, if there is one.
func (n *Node) stepMembership() {
	now := n.now()
	if now.Before(n.membersNext) {
		return
	}
	n.membersNext = now.Add(membershipEvery)
	config := n.replica.Configuration()
	voterOf := make(map[string]proto.NodeID)   // voters by node name
	zoneVoter := make(map[string]proto.NodeID) // voters by zone
	for _, s := range config.Servers {
		if s.Suffrage == hraft.Voter {
			id := proto.NodeID(s.ID)
			voterOf[datadir.NameOf(id)] = id
			zoneVoter[n.directory.Zone(id)] = id
		}
	}
	for name := range n.directory.Invitations(now) {
		if _, ok := voterOf[name]; ok {
			n.directory.Uninvite(name)
		}
	}
	if n.replica.OpenTerm() == 0 || n.draining.Load() || n.changing.Load() {
		return
	}
	n.replica.StepZones()
	for _, s := range config.Servers {
		id := proto.NodeID(s.ID)
		if s.Suffrage == hraft.Voter || !n.replica.CaughtUp(id) {
			continue
		}
		if other, taken := zoneVoter[n.directory.Zone(id)]; taken {
			n.logEvery("zone-taken", "not promoting a non-voter: its zone already has a voter", "node", id, "zone", n.directory.Zone(id), "voter", other)
			continue
		}
		n.change("promoting", func() hraft.IndexFuture { return n.replica.Raft.AddVoter(s.ID, s.Address, 0, 0) })
		return
	}
	for _, st := range n.pendingJoiners(now) {
		if _, taken := n.memberID(datadir.NameOf(st.id)); taken || !n.directory.Invited(datadir.NameOf(st.id), now) {
			continue
		}
		n.change("admitting", func() hraft.IndexFuture { return n.admit(st) })
		return
	}
}

// admit adds a joining node as a non-voter. It returns nil if the cluster's feature level has risen beyond what the node supports since it
// asked to join. The level cannot rise after this check, because Finalize waits for the change in progress.
func (n *Node) admit(st joiner) hraft.IndexFuture {
	if c, _ := n.directory.Get(st.id); c.LevelKnown() && n.tooOld(*c.Level) {
		return nil
	}
	return n.replica.Raft.AddNonvoter(hraft.ServerID(st.id), uniqueAddress(n.replica.Configuration().Servers, st), 0, 0)
}

// change runs a configuration change in a new goroutine, unless one is in progress. The function do starts the change, or returns nil to
// cancel it.
func (n *Node) change(what string, do func() hraft.IndexFuture) {
	if !n.changing.CompareAndSwap(false, true) {
		return
	}
	n.tasks.Go(func() {
		defer n.changing.Store(false)
		f := do()
		if f == nil {
			return
		}
		if err := n.replica.Await(f); err != nil {
			n.log.Warn("membership change failed", "change", what, "error", err)
		}
	})
}

// beginChange waits until no other membership change is in progress. The caller must clear n.changing when it is done.
func (n *Node) beginChange(ctx context.Context) error {
	for !n.changing.CompareAndSwap(false, true) {
		select {
		case <-ctx.Done():
			return errs.New(errs.Conflict, "another membership change is under way")
		case <-n.tasks.Done():
			return errs.Of(errs.Draining)
		case <-time.After(proposal.AgainDelay):
		}
	}
	return nil
}

func (n *Node) pendingJoiners(now time.Time) []joiner {
	n.joinersMu.Lock()
	defer n.joinersMu.Unlock()
	maps.DeleteFunc(n.joiners, func(_ string, j joiner) bool { return now.Sub(j.at) > joinRequestLife })
	return slices.Collect(maps.Values(n.joiners))
}

// adminRequest is an operator's membership request, as forwarded to the leader.
type adminRequest struct {
	// Do is "add", "remove", "replace", "transfer", "finalize" or "reset-date".
	Do   string `json:"do"`
	Name string `json:"name"`
}

type adminReply struct {
	Code    errs.Code `json:"code"`
	Message string    `json:"message,omitempty"`
	Hint    string    `json:"hint,omitempty"`
	// Index is the leader's commit index after the request.
	Index uint64 `json:"index,omitempty"`
}

func adminReplyOf(err error) adminReply {
	if err == nil {
		return adminReply{}
	}
	e := errs.From(err)
	return adminReply{Code: e.Code, Message: e.Error(), Hint: e.Hint}
}

func (r adminReply) err() error {
	if r.Code == errs.OK {
		return nil
	}
	return &errs.Error{Code: r.Code, Message: r.Message, Hint: r.Hint}
}

// AddMember invites the named node to join. It enters as a non-voter, catches up, and becomes a voter if its zone has none. The call
// returns once the invitation is recorded, which may be before the node asks to join.
func (n *Node) AddMember(ctx context.Context, name string) error {
	return n.admin(ctx, adminRequest{"add", name})
}

// RemoveMember permanently removes the member from the cluster.
func (n *Node) RemoveMember(ctx context.Context, name string) error {
	return n.admin(ctx, adminRequest{"remove", name})
}

// ReplaceMember removes the member, as identified by its current data directory, and invites a new node of the same name to join.
func (n *Node) ReplaceMember(ctx context.Context, name string) error {
	return n.admin(ctx, adminRequest{"replace", name})
}

// TransferLeadership hands leadership to the named member, or to the most advanced one of the in-sync set when name is empty.
func (n *Node) TransferLeadership(ctx context.Context, name string) error {
	return n.admin(ctx, adminRequest{"transfer", name})
}

// admin runs a membership request on the leader, retrying until one is found.
func (n *Node) admin(ctx context.Context, a adminRequest) error {
	if err := access.Check(ctx); err != nil {
		return n.explain(errs.From(err))
	}
	for {
		leader := n.replica.LeaderNow()
		err := error(errs.Of(errs.NoLeader))
		switch leader {
		case "":
		case n.id:
			err = n.administer(ctx, a)
		default:
			body, jerr := json.Marshal(a)
			if jerr != nil {
				return jerr
			}
			var raw []byte
			var conn *peer.Conn
			if conn, err = n.connTo(leader); err == nil {
				// Unlike a read, this call is not cancelled by a leader change, because the request may be a leadership transfer.
				raw, err = conn.Call(ctx, kindAdmin, 0, body)
			}
			if err == nil {
				var r adminReply
				if err = json.Unmarshal(raw, &r); err == nil {
					err = r.err()
				}
				if err == nil {
					return n.awaitChange(ctx, a, r.Index)
				}
			} else if proposal.ReachedPeer(err) {
				return errs.Of(errs.OutcomeUnknown).With(err)
			} else {
				err = errs.Of(errs.NotLeader).With(err)
			}
		}
		if !lacksLeader(err) {
			return err
		}
		select {
		case <-ctx.Done():
			return n.explain(errs.From(err))
		case <-n.tasks.Done():
			return errs.Of(errs.Draining)
		case <-time.After(4 * proposal.AgainDelay):
		}
	}
}

// changeWait bounds how long a follower waits to apply a change that the leader has confirmed.
const changeWait = 5 * time.Second

// awaitChange waits until this follower has applied a request's entry, so that its Status shows the change.
func (n *Node) awaitChange(ctx context.Context, a adminRequest, index uint64) error {
	if a.Do == "add" || a.Do == "transfer" || a.Name == n.cfg.Name {
		return nil // there is no entry, or this node has been removed and may not get it
	}
	ctx, cancel := context.WithTimeout(ctx, changeWait)
	defer cancel()
	// The change is committed even if the wait ends early. Only ResetDate reads its result from the applied state.
	if err := n.replica.WaitApplied(ctx, index); err != nil && a.Do == "reset-date" {
		return errs.Of(errs.OutcomeUnknown).With(err)
	}
	return nil
}

// administer runs a membership request. This node must be the leader.
func (n *Node) administer(ctx context.Context, a adminRequest) error {
	if n.replica.OpenTerm() == 0 {
		return errs.Of(errs.NotLeader)
	}
	if !validName(a.Name) && !((a.Do == "transfer" || a.Do == "finalize" || a.Do == "reset-date") && a.Name == "") {
		return errs.New(errs.InvalidName, "%q is not a node id", a.Name)
	}
	now := n.now()
	switch a.Do {
	case "add":
		if id, ok := n.memberID(a.Name); ok {
			return errs.New(errs.Conflict, "%s is a member already (%s)", a.Name, id)
		}
		n.directory.Invite(a.Name, now.Add(directory.InvitationLife))
		n.exchangeNow()
		return nil
	case "remove":
		return n.remove(ctx, a.Name, true)
	case "replace":
		// Invite a new node of this name to join even if the removal's outcome is unknown: a node that requested its own replacement cannot
		// ask again once the removal commits.
		err := n.remove(ctx, a.Name, false)
		if err == nil || errs.CodeOf(err) == errs.OutcomeUnknown {
			n.directory.Invite(a.Name, now.Add(directory.InvitationLife))
			n.exchangeNow()
		}
		return err
	case "transfer":
		return n.replica.Transfer(ctx, a.Name)
	case "finalize":
		return n.finalize(ctx)
	case "reset-date":
		return n.replica.ResetDate(ctx)
	default:
		return errs.New(errs.BadRequest, "unknown membership operation %q: the leader may run an older release", a.Do)
	}
}

func (n *Node) memberID(name string) (proto.NodeID, bool) {
	for _, s := range n.replica.Configuration().Servers {
		if datadir.NameOf(proto.NodeID(s.ID)) == name {
			return proto.NodeID(s.ID), true
		}
	}
	return "", false
}

// remove removes the named member from the configuration. If there is none, that is an error only if must is set.
func (n *Node) remove(ctx context.Context, name string, must bool) error {
	id, ok := n.memberID(name)
	if !ok {
		if must {
			return errs.New(errs.NotFound, "%s is not a member", name)
		}
		return nil
	}
	if err := n.beginChange(ctx); err != nil {
		return err
	}
	defer n.changing.Store(false)
	return n.replica.Remove(ctx, id)
}

var validName = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`).MatchString

func peerID(id proto.NodeID) peer.ID { return peer.ID(id) }
