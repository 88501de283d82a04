package raft

import (
	"context"
	"encoding/json"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/peer"
)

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
		n.replica.Clock.Hear(c.Leads, c.Clock)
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
	index, _ := n.replica.Engine.Applied()
	leads, level := n.replica.OpenTerm(), n.levelMax()
	var clock int64
	if leads != 0 {
		clock = n.replica.Clock.Now().Cluster
	}
	return directory.Card{ID: n.id, Zone: n.cfg.Zone, Peer: n.cfg.PeerAddr, HTTP: n.cfg.HTTPAddr, Valkey: n.cfg.ValkeyAddr,
		Version: n.cfg.Version, Free: free, Reserve: reserve, Applied: index, Level: &level, Leads: leads, Clock: clock, Stalled: n.replica.Stalled(), Draining: n.draining.Load(),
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
	set := n.replica.InSync()
	if set == nil {
		return
	}
	now := n.now()
	var full *directory.FullDisk
	for _, id := range set.Nodes {
		c, at := n.directory.Get(id)
		if now.Sub(at) > diskNewsMax || !c.DiskFull() {
			continue
		}
		if full == nil || c.DiskExhausted() {
			full = &directory.FullDisk{Node: datadir.NameOf(id), Exhausted: c.DiskExhausted()}
		}
		n.logEvery("disk", "a disk has reached its reserve: publishes are refused", "node", id, "free", c.Free, "reserve", c.Reserve)
	}
	n.directory.FullDisk.Store(full)
}

// saveEvery is how often members.json is written if what is known of the others has changed.
const saveEvery = 250 * time.Millisecond

// saveDirectory keeps members.json up to date. It has a goroutine of its own because it may wait for the disk.
func (n *Node) saveDirectory() {
	for n.tasks.Sleep(context.Background(), saveEvery) == nil {
		if err := n.directory.Save(func(id engine.NodeID, heard bool) bool {
			_, member := n.memberID(datadir.NameOf(id))
			return member || heard
		}); err != nil {
			n.logEvery("members", "cannot write "+datadir.MembersName, "error", err)
		}
	}
}
