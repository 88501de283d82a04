package sentinel

import (
	"fmt"
	"net"
	"time"

	"tercet.dev/tercet/raft"
)

const switchChannel = "+switch-master"

// crashGrace delays +switch-master after a crash, until the old leader's clients have reconnected.
// ioredis closes for good if the event arrives while it asks for the master, which it does 50 ms after
// a disconnect, or 1 s under BullMQ. An election that waits for the timeout takes about as long.
const crashGrace = 1500 * time.Millisecond

// Event is a message of a sentinel to its subscribers.
type Event struct {
	Channel string
	// node is the subject, which for +switch-master is the old master.
	node, master raft.NodeStatus
	// quorum is the size of a majority, for +odown.
	quorum int
}

// Message returns the event's text in Valkey's format, with one subscriber's addresses.
func (e *Event) Message(name string, address func(*raft.NodeStatus) (host, port string)) string {
	host, port := address(&e.node)
	masterHost, masterPort := address(&e.master)
	at, masterAt := host+" "+port, masterHost+" "+masterPort
	switch {
	case e.Channel == switchChannel:
		return name + " " + at + " " + masterAt
	case e.node.ID != e.master.ID:
		return fmt.Sprintf("slave %s %s @ %s %s", net.JoinHostPort(host, port), at, name, masterAt)
	case e.quorum > 0:
		return fmt.Sprintf("master %s %s #quorum %d/%[3]d", name, at, e.quorum)
	}
	return "master " + name + " " + at
}

// announced is what the subscribers have been told.
type announced struct {
	// master is the last known leader.
	master     raft.NodeStatus
	masterDown bool
	// switchAt is the earliest time to announce the next master.
	switchAt time.Time
	// down holds the followers that are down.
	down map[string]bool
}

// masterEvents returns the events of a failover, or of a master that is lost or back.
func (a *announced) masterEvents(st *raft.Status, now time.Time) (events []Event) {
	old, next := a.master, leader(st)
	lost := st.Health == raft.NoQuorum
	for _, n := range st.Nodes {
		lost = lost || n.ID == old.ID && n.Unreachable
		if n.ID == old.ID && n.PortClosed && !a.masterDown {
			a.switchAt = now.Add(crashGrace)
		}
	}
	if now.Before(a.switchAt) {
		next = nil
	}
	if next != nil {
		a.master = *next
	}
	if old.ID == "" {
		return nil
	}
	add := func(channel string, node, master raft.NodeStatus) {
		events = append(events, Event{Channel: channel, node: node, master: master})
	}
	if lost && !a.masterDown {
		a.masterDown = true
		add("+sdown", old, old)
		events = append(events, Event{"+odown", old, old, len(st.Nodes)/2 + 1})
	}
	switch {
	case next == nil:
		return events
	case next.ID != old.ID:
		add(switchChannel, old, *next)
		// node-redis does not hear +switch-master, and looks the master up after these.
		for _, n := range st.Nodes {
			if n.ID != next.ID && n.Valkey != "" {
				add("+slave", n, *next)
			}
		}
	case a.masterDown:
		add("-sdown", old, old)
		add("-odown", old, old)
	}
	a.masterDown = false
	return events
}

// followerEvents returns the events of followers that are lost or back.
func (a *announced) followerEvents(st *raft.Status) (events []Event) {
	was := a.down
	a.down = make(map[string]bool)
	for _, n := range st.Nodes {
		if n.ID == a.master.ID || n.Valkey == "" {
			continue
		}
		switch a.down[n.ID] = n.Unreachable; {
		case n.Unreachable && !was[n.ID]:
			events = append(events, Event{Channel: "+sdown", node: n, master: a.master})
		case !n.Unreachable && was[n.ID]:
			events = append(events, Event{Channel: "-sdown", node: n, master: a.master})
		}
	}
	return events
}
