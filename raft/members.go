package raft

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/proposal"
	"tercet.dev/tercet/raft/peer"
)

// Membership changes in small steps, each of them safe to stop after:
//
//	AddMember n4:      n4 is invited ─ n4 asks to join ─ non-voter ─ caught up ─ voter
//	ReplaceMember n2:  n2.old is removed ─ n2 is invited ─ n2.new asks … as above
//	RemoveMember n3:   n3 is removed
//
//	n2 has moved:      n2 tells its new address ─ it answers there ─ the configuration has it
//
// The invitation travels with the nodes' cards, and whoever leads takes the next step; an operator's call ends when
// its first step is done. A zone has one voter (decision 11): a second one stays a non-voter until the first
// is gone, however long that takes.

// stranger is a node that asked to join.
type stranger struct {
	id   engine.NodeID
	addr string
	at   time.Time
}

// strangerLife is how long a request to join counts; those who wait ask again twice a second.
const strangerLife = 5 * time.Second

// membershipEvery is how often the leader looks whether there is a step to take.
const membershipEvery = 200 * time.Millisecond

// stepMembership takes the next step of a change under way, if there is one.
func (n *Node) stepMembership() {
	now := n.now()
	if now.Before(n.membersNext) {
		return
	}
	n.membersNext = now.Add(membershipEvery)
	config := n.replica.Configuration()
	voterOf := make(map[string]engine.NodeID)   // by name
	zoneVoter := make(map[string]engine.NodeID) // by zone
	for _, s := range config.Servers {
		if s.Suffrage == hraft.Voter {
			id := engine.NodeID(s.ID)
			voterOf[datadir.NameOf(id)] = id
			zoneVoter[n.directory.Zone(id)] = id
		}
	}
	for name := range n.directory.Invitations(now) {
		if _, ok := voterOf[name]; ok {
			n.directory.Settled(name)
		}
	}
	if n.replica.OpenTerm() == 0 || n.draining.Load() || n.changing.Load() {
		return
	}
	n.replica.StepZones()
	if own := hraft.ServerAddress(n.cfg.PeerAddr); len(config.Servers) == 1 && config.Servers[0].Address != own {
		// Most clusters that begin with one node begin on an address that only this machine can reach.
		n.change("moving", func() hraft.IndexFuture { return n.replica.Raft.AddNonvoter(hraft.ServerID(n.id), own, 0, 0) })
		return
	}
	var moving func() hraft.IndexFuture // after all else: it is reached all the same
	for _, s := range config.Servers {
		id := engine.NodeID(s.ID)
		at := n.mesh.At(peerID(id))
		// Raft takes no address twice: one that another member had waits until that one's new one is noted.
		taken := slices.ContainsFunc(config.Servers, func(o hraft.Server) bool { return string(o.Address) == at })
		if at != "" && !taken && at == n.told(peerID(id)) {
			moving = func() hraft.IndexFuture {
				n.log.Info("member has moved", "node", id, "address", at)
				return n.replica.Raft.AddNonvoter(s.ID, hraft.ServerAddress(at), 0, 0) // leaves a voter what it is
			}
		}
		if s.Suffrage == hraft.Voter {
			continue
		}
		if !n.replica.CaughtUp(id) {
			continue
		}
		if other, taken := zoneVoter[n.directory.Zone(id)]; taken {
			n.logEvery("zone-taken", "a non-voter waits: its zone has a voter", "node", id, "zone", n.directory.Zone(id), "voter", other)
			continue
		}
		n.change("promoting", func() hraft.IndexFuture { return n.replica.Raft.AddVoter(s.ID, s.Address, 0, 0) })
		return
	}
	for _, st := range n.strangersNow(now) {
		if placeTaken(config.Servers, st) {
			continue
		}
		if !n.directory.Invited(datadir.NameOf(st.id), now) {
			continue
		}
		n.change("admitting", func() hraft.IndexFuture { return n.admit(st) })
		return
	}
	if moving != nil {
		n.change("moving", moving)
	}
}

// admit makes a node a non-voter, unless the feature level has risen since it asked: it does not while a change is under way. Then there
// is no future.
func (n *Node) admit(st stranger) hraft.IndexFuture {
	if c, _ := n.directory.Get(st.id); c.LevelKnown() && n.tooOld(*c.Level) {
		return nil
	}
	return n.replica.Raft.AddNonvoter(hraft.ServerID(st.id), hraft.ServerAddress(st.addr), 0, 0)
}

// placeTaken reports whether a newcomer has to wait: a member has its name, or the address that another has left is still listed for that one.
func placeTaken(members []hraft.Server, st stranger) bool {
	return slices.ContainsFunc(members, func(s hraft.Server) bool {
		return datadir.NameOf(engine.NodeID(s.ID)) == datadir.NameOf(st.id) || string(s.Address) == st.addr
	})
}

// change makes a configuration change on a goroutine of its own, one at a time. There is none if do returns nil.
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

// beginChange waits until no other change is under way. The caller ends its own by n.changing.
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

// strangersNow returns who asked to join lately.
func (n *Node) strangersNow(now time.Time) []stranger {
	n.strangersMu.Lock()
	defer n.strangersMu.Unlock()
	var out []stranger
	for name, s := range n.strangers {
		if now.Sub(s.at) > strangerLife {
			delete(n.strangers, name)
			continue
		}
		out = append(out, s)
	}
	return out
}

// adminRequest is an operator's wish on its way to the leader.
type adminRequest struct {
	// Do is "add", "remove", "replace", "transfer" or "finalize".
	Do   string `json:"do"`
	Name string `json:"name"`
}

// adminReply is the answer.
type adminReply struct {
	Code    errs.Code `json:"code"`
	Message string    `json:"message,omitempty"`
	Hint    string    `json:"hint,omitempty"`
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

// AddMember lets the node of this name join: it comes in as a non-voter, catches up, and becomes a voter if its
// zone has none. The call returns when the invitation stands, which may be before the node asks.
func (n *Node) AddMember(ctx context.Context, name string) error {
	return n.admin(ctx, adminRequest{"add", name})
}

// RemoveMember takes the member out of the cluster for good.
func (n *Node) RemoveMember(ctx context.Context, name string) error {
	return n.admin(ctx, adminRequest{"remove", name})
}

// ReplaceMember removes the member's present incarnation and lets the next one that asks under the same name join.
func (n *Node) ReplaceMember(ctx context.Context, name string) error {
	return n.admin(ctx, adminRequest{"replace", name})
}

// TransferLeadership hands leadership to the named member, or to the most advanced one of the in-sync set when
// name is empty.
func (n *Node) TransferLeadership(ctx context.Context, name string) error {
	return n.admin(ctx, adminRequest{"transfer", name})
}

// admin has the leader do what an operator wants.
func (n *Node) admin(ctx context.Context, a adminRequest) error {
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
			if conn, err = n.toLeader(leader); err == nil {
				// Not only while it leads: what is wished for may be that it does not.
				raw, err = conn.Call(ctx, kindAdmin, 0, body)
			}
			if err == nil {
				var r adminReply
				if err = json.Unmarshal(raw, &r); err == nil {
					err = r.err()
				}
			} else if proposal.ReachedPeer(err) {
				return errs.Of(errs.OutcomeUnknown).With(err)
			} else {
				err = errs.Of(errs.NotLeader).With(err)
			}
		}
		switch errs.CodeOf(err) {
		case errs.NoLeader, errs.NotLeader:
		default:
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

// administer carries an operator's wish out, on the leader.
func (n *Node) administer(ctx context.Context, a adminRequest) error {
	if n.replica.OpenTerm() == 0 {
		return errs.Of(errs.NotLeader)
	}
	if !validName(a.Name) && !((a.Do == "transfer" || a.Do == "finalize") && a.Name == "") {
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
		if err := n.remove(ctx, a.Name, false); err != nil {
			return err
		}
		n.directory.Invite(a.Name, now.Add(directory.InvitationLife))
		n.exchangeNow()
		return nil
	case "transfer":
		return n.replica.Transfer(ctx, a.Name)
	case "finalize":
		return n.finalize(ctx)
	default:
		return errs.New(errs.BadRequest, "unknown membership operation %q: the leader may run an older release", a.Do)
	}
}

// memberID returns the member of that name.
func (n *Node) memberID(name string) (engine.NodeID, bool) {
	for _, s := range n.replica.Configuration().Servers {
		if datadir.NameOf(engine.NodeID(s.ID)) == name {
			return engine.NodeID(s.ID), true
		}
	}
	return "", false
}

// remove takes all incarnations of a name out of the configuration.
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

// validName checks a node id.
func validName(name string) bool {
	if name == "" || len(name) > 64 {
		return false
	}
	for _, c := range []byte(name) {
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '-', c == '_':
		default:
			return false
		}
	}
	return true
}

// peerID translates an identity for package peer.
func peerID(id engine.NodeID) peer.ID { return peer.ID(id) }
