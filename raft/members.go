package raft

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/insync"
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

// catchUpBytesMax is how far behind a non-voter may be to become a voter.
const catchUpBytesMax = insync.ReturnBytesMax

// stepMembership takes the next step of a change under way, if there is one.
func (n *Node) stepMembership() {
	now := n.now()
	if now.Before(n.membersNext) {
		return
	}
	n.membersNext = now.Add(membershipEvery)
	config := n.configuration()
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
	if n.openTerm.Load() == 0 || n.draining.Load() || n.changing.Load() {
		return
	}
	n.stepZones()
	if own := hraft.ServerAddress(n.cfg.PeerAddr); len(config.Servers) == 1 && config.Servers[0].Address != own {
		// Most clusters that begin with one node begin on an address that only this machine can reach.
		n.change("moving", func() hraft.IndexFuture { return n.raft.AddNonvoter(hraft.ServerID(n.id), own, 0, 0) })
		return
	}
	head := n.logs.Last()
	var moving func() hraft.IndexFuture // after all else: it is reached all the same
	for _, s := range config.Servers {
		id := engine.NodeID(s.ID)
		at := n.mesh.At(peerID(id))
		// Raft takes no address twice: one that another member had waits until that one's new one is noted.
		taken := slices.ContainsFunc(config.Servers, func(o hraft.Server) bool { return string(o.Address) == at })
		if at != "" && !taken && at == n.told(peerID(id)) {
			moving = func() hraft.IndexFuture {
				n.log.Info("member has moved", "node", id, "address", at)
				return n.raft.AddNonvoter(s.ID, hraft.ServerAddress(at), 0, 0) // leaves a voter what it is
			}
		}
		if s.Suffrage == hraft.Voter {
			continue
		}
		match := n.match(id)
		if match == 0 || n.meter.between(match, head, n.wal.Written()) > catchUpBytesMax {
			continue
		}
		if other, taken := zoneVoter[n.directory.Zone(id)]; taken {
			n.logEvery("zone-taken", "a non-voter waits: its zone has a voter", "node", id, "zone", n.directory.Zone(id), "voter", other)
			continue
		}
		n.change("promoting", func() hraft.IndexFuture { return n.raft.AddVoter(s.ID, s.Address, 0, 0) })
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
	return n.raft.AddNonvoter(hraft.ServerID(st.id), hraft.ServerAddress(st.addr), 0, 0)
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
		if err := n.await(f); err != nil {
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

// await waits for one of hraft's futures, or for the node to stop.
func (n *Node) await(f hraft.Future) error {
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case err := <-done:
		return err
	case <-n.tasks.Done():
		return ErrClosed
	}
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
		leader := n.leaderNow()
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
	if n.openTerm.Load() == 0 {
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
		return n.transfer(ctx, a.Name)
	case "finalize":
		return n.finalize(ctx)
	default:
		return errs.New(errs.BadRequest, "unknown wish %q", a.Do)
	}
}

// memberID returns the member of that name.
func (n *Node) memberID(name string) (engine.NodeID, bool) {
	for _, s := range n.configuration().Servers {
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
	if err := n.spare(id); err != nil {
		return err
	}
	if id == n.id {
		// The one who leads cannot replicate its own leaving well: another leader does it.
		if err := n.transfer(ctx, ""); err != nil {
			return err
		}
		return errs.Of(errs.NotLeader)
	}
	if err := n.recordZones(ctx); err != nil {
		return err
	}
	err := n.await(n.raft.RemoveServer(hraft.ServerID(id), 0, 0))
	switch {
	case err == nil:
		n.log.Info("removed member", "node", id)
		return nil
	case errors.Is(err, hraft.ErrNotLeader):
		return errs.Of(errs.NotLeader)
	case errors.Is(err, hraft.ErrLeadershipLost), errors.Is(err, ErrClosed), errors.Is(err, hraft.ErrRaftShutdown):
		return errs.Of(errs.OutcomeUnknown).With(err)
	default:
		return errs.New(errs.Conflict, "%v", err)
	}
}

// spare returns an error unless the voters that remain without a node can go on. Otherwise they could not even decide on
// its removal, nor on anything after it, until those return that are away.
func (n *Node) spare(id engine.NodeID) error {
	voters := n.voters()
	if !slices.Contains(voters, id) {
		return nil
	}
	left := len(voters) - 1
	if left == 0 {
		return errs.New(errs.Precondition, "%s is the only voter", datadir.NameOf(id))
	}
	var away []string
	for _, v := range voters {
		if v != id && v != n.id && (!n.mesh.Connected(peerID(v)) || n.now().Sub(n.lastHeard(v)) > n.cfg.ZoneTimeout) {
			away = append(away, datadir.NameOf(v))
		}
	}
	if left-len(away) > left/2 {
		return nil
	}
	e := errs.New(errs.Precondition, "the cluster cannot go on without %s: of the others that vote, %s is away", datadir.NameOf(id), strings.Join(away, ", "))
	e.Hint = "start the node that is away, or remove that one first if it is lost"
	return e
}

// Each half of a transfer, getting ready and taking over, may take transferMax: each waits for two syncs, of disks that may be slow. What
// waits meanwhile is served by whoever leads then.
const transferMax = time.Second + 2*limits.StallMax

// transfer hands leadership on. Nothing is proposed meanwhile: what comes in waits at its origins for the next leader, or
// for this one if it stays. Raft's own transfer is not used: once its successor has gone it may go on refusing entries until
// that returns.
func (n *Node) transfer(ctx context.Context, name string) error {
	to, err := n.successor(name)
	if err != nil || to == n.id {
		return err
	}
	term := n.openTerm.Load()
	if !n.serve(term, proposal.Paused) {
		return errs.Of(errs.NotLeader)
	}
	if err := n.handOn(ctx, to); err != nil {
		n.serve(term, proposal.Open)
		n.log.Warn("leadership was not handed on", "to", to, "error", err)
		return errs.New(errs.Conflict, "leadership was not handed to %s: %v", datadir.NameOf(to), err)
	}
	n.log.Info("handed leadership on", "to", to)
	return nil
}

// handOn has a node take over that is there, while nothing is proposed.
func (n *Node) handOn(ctx context.Context, to engine.NodeID) error {
	wait := func(what string, ok func() bool) error {
		ctx, cancel := context.WithTimeoutCause(ctx, transferMax, errors.New(what))
		defer cancel()
		for !ok() {
			if n.directory.Refusing(to) || !n.mesh.Connected(peerID(to)) {
				return errors.New("it has gone")
			}
			if err := n.tasks.Sleep(ctx, drainPoll); err != nil {
				return err
			}
		}
		return nil
	}
	// It gets votes only with all that the others have.
	if err := wait("it does not catch up", func() bool { return n.leader.InFlight() == 0 && n.match(to) >= n.logs.Last() }); err != nil {
		return err
	}
	// Publishes that wait for a zone are best answered here. The next leader does it, too, if that takes longer.
	for until := n.now().Add(100 * time.Millisecond); n.leader.AwaitingZones() > 0 && n.now().Before(until); {
		if err := n.tasks.Sleep(ctx, drainPoll); err != nil {
			return err
		}
	}
	if err := n.askToCampaign(to); err != nil {
		return err
	}
	return wait("it was not elected", func() bool { return n.raft.State() != hraft.Leader })
}

// reopen opens the service anew, through a new entry of the term: what raft may have given up meanwhile is ended first.
func (n *Node) reopen() {
	n.follow()
	if n.raft.State() == hraft.Leader {
		n.lead()
	}
}

// successor picks who leads next: the named voter, or of those that can the one whose disk has most.
func (n *Node) successor(name string) (engine.NodeID, error) {
	var best engine.NodeID
	var able, unable []string
	why := ""
	for _, id := range n.voters() {
		if id == n.id {
			if datadir.NameOf(id) == name {
				return id, nil
			}
			continue
		}
		not := n.unfit(id)
		switch {
		case datadir.NameOf(id) != name && not != "":
			unable = append(unable, datadir.NameOf(id)+" "+not)
		case datadir.NameOf(id) != name:
			able = append(able, datadir.NameOf(id))
			if best == "" || n.match(id) > n.match(best) {
				best = id
			}
		case not == "":
			return id, nil
		default:
			why = not
		}
	}
	var e *errs.Error
	switch {
	case name == "" && best != "":
		return best, nil
	case name == "" && len(unable) == 0:
		return "", errs.New(errs.Precondition, "there is no other voter")
	case name == "":
		return "", errs.New(errs.Precondition, "no other node can lead now: %s", strings.Join(unable, ", "))
	case why == "":
		e = errs.New(errs.NotFound, "%s is not a voter", name)
	default:
		e = errs.New(errs.Precondition, "%s cannot lead now: it %s", name, why)
	}
	e.Hint = "nobody else can take over from " + n.cfg.Name
	if len(able) > 0 {
		e.Hint = "can take over from " + n.cfg.Name + ": " + strings.Join(able, ", ")
	}
	return "", e
}

// unfit says why another voter cannot lead now, "" if it can.
func (n *Node) unfit(id engine.NodeID) string {
	set := n.inSync.Load()
	switch {
	case n.directory.Refusing(id) || !n.mesh.Connected(peerID(id)) || n.now().Sub(n.lastHeard(id)) > heartbeatTimeout:
		return "is away"
	case !n.directory.Stays(id):
		return "is stopping"
	case n.directory.Stalled(id, n.now()):
		return "has a stalled disk"
	case set == nil || !slices.Contains(set.Nodes, id):
		return "is not in sync"
	}
	return ""
}

// voters returns the voters of the latest configuration.
func (n *Node) voters() []engine.NodeID {
	var out []engine.NodeID
	for _, s := range n.configuration().Servers {
		if s.Suffrage == hraft.Voter {
			out = append(out, engine.NodeID(s.ID))
		}
	}
	return out
}

// exchangeEvery is how often nodes exchange cards.
const exchangeEvery = 500 * time.Millisecond

// exchange sends this node's card to the others and takes theirs, until the node stops.
func (n *Node) exchange() {
	t := time.NewTicker(exchangeEvery)
	defer t.Stop()
	for {
		mine := n.card()
		n.directory.Put(mine, n.now())
		body, err := json.Marshal(mine)
		if err == nil {
			for id := range n.mesh.Peers() {
				n.sendCard(id, body)
			}
		}
		n.noteDisk()
		select {
		case <-n.tasks.Done():
			return
		case <-t.C:
		case <-n.exchangeKick:
		}
	}
}

// sendCard sends a card without waiting for the answer.
func (n *Node) sendCard(id peer.ID, body []byte) {
	link, err := n.mesh.Link(id, peer.Forward)
	if err != nil {
		return
	}
	conn := link.Current()
	if conn == nil {
		return
	}
	conn.Go(kindCard, 0, [][]byte{body}, func(reply []byte, err error) {
		var c directory.Card
		if err == nil && json.Unmarshal(reply, &c) == nil && c.ID == engine.NodeID(id) {
			n.noteCard(c)
		}
	})
}

// noteCard takes note of another node's card.
func (n *Node) noteCard(c directory.Card) {
	n.directory.Put(c, n.now())
	if c.Leads != 0 {
		n.clock.Hear(c.Leads, c.Clock)
	}
}

// exchangeNow has the cards exchanged at once.
func (n *Node) exchangeNow() {
	select {
	case n.exchangeKick <- struct{}{}:
	default:
	}
}

// serveCard takes another node's card and answers with this one's.
func (n *Node) serveCard(from engine.NodeID, body []byte) ([]byte, error) {
	var c directory.Card
	if err := json.Unmarshal(body, &c); err != nil || c.ID != from {
		return nil, codec.ErrMalformed
	}
	n.noteCard(c)
	return json.Marshal(n.card())
}

// card describes this node.
func (n *Node) card() directory.Card {
	free, reserve := n.space()
	index, _ := n.eng.Applied()
	leads, level := n.openTerm.Load(), n.levelMax()
	var clock int64
	if leads != 0 {
		clock = n.clock.Now().Cluster
	}
	return directory.Card{ID: n.id, Zone: n.cfg.Zone, Peer: n.cfg.PeerAddr, HTTP: n.cfg.HTTPAddr, Valkey: n.cfg.ValkeyAddr,
		Version: n.cfg.Version, Free: free, Reserve: reserve, Applied: index, Level: &level, Leads: leads, Clock: clock, Stalled: n.stalled.Load(), Draining: n.draining.Load(),
		Expected: n.directory.Invitations(n.now())}
}

// space returns the free bytes of the data directory and the reserve.
func (n *Node) space() (free, reserve int64) {
	s, err := n.wal.Space()
	if err != nil {
		n.logEvery("space", "cannot read the free space", "error", err)
		return 0, 0
	}
	return s.Free, max(s.Reserve, n.cfg.DiskReserve)
}

// diskNewsMax is how old a card may be for its free space to count.
const diskNewsMax = 10 * time.Second

// noteDisk finds out whether a node of the in-sync set has reached its reserve.
func (n *Node) noteDisk() {
	set := n.inSync.Load()
	if set == nil {
		return
	}
	now := n.now()
	var full *string
	for _, id := range set.Nodes {
		c, at := n.directory.Get(id)
		if at.IsZero() || now.Sub(at) > diskNewsMax || c.Reserve == 0 {
			continue
		}
		if c.Free < c.Reserve {
			name := datadir.NameOf(id)
			full = &name
			n.logEvery("disk", "a disk has reached its reserve: publishes are refused", "node", id, "free", c.Free, "reserve", c.Reserve)
		}
	}
	n.directory.FullDisk.Store(full)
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

// describe names members for a log line.
func describe(c hraft.Configuration) string {
	out := ""
	for i, s := range c.Servers {
		if i > 0 {
			out += ", "
		}
		out += fmt.Sprintf("%s at %s (%s)", s.ID, s.Address, s.Suffrage)
	}
	return out
}
