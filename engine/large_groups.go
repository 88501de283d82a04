package engine

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/keyed"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
)

// These methods let a leader hold back a command that would have to do much work on a large group or its index.

// expiryUnseenMax is the time, in ms, whose expired messages a receive may have to pass unprepared.
const expiryUnseenMax = 100

// LargeTopics returns the topics with a large group. It takes no lock.
func (e *Engine) LargeTopics() proto.LargeTopics { return e.shard.Groups.Large.Topics() }

// BusyTopics returns the topics whose commands need MustWait at a cluster time. It usually takes no lock.
func (e *Engine) BusyTopics(now int64) []string {
	if !e.shard.Groups.Large.MayBeBusy(now) {
		return nil
	}
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.Groups.Large.BusyTopics(now)
}

// MustWait reports whether a command, which arrived at a cluster time, should wait for a group of its own that is
// cleaning up or overdue.
func (e *Engine) MustWait(use trait.Use, at int64) bool {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.Groups.Large.MustWait(use, at)
}

// MayShed reports whether proto.Shed with that room may have work.
func (e *Engine) MayShed(room uint64) bool {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return e.shard.Groups.MayShed(room)
}

// ReviewDeadLetters takes note of the space that the disks have left, and returns the topics, by name, whose delivered dead
// letters take more.
func (e *Engine) ReviewDeadLetters(room uint64) map[string]proto.Crowding {
	e.shard.Store.DBMu.RLock()
	defer e.shard.Store.DBMu.RUnlock()
	err := e.Err()
	if err != nil {
		return nil
	}
	defer e.shard.Store.RecoverCorruption(&err) // it stops the engine
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	return group.ReviewSpace(e.shard.Groups, room)
}

// MayCleanUp reports whether a change to one of a topic's groups could continue in later log entries.
func (e *Engine) MayCleanUp(topic []byte) bool {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	if t := e.shard.Topics.ByName[string(topic)]; t != nil {
		for _, g := range group.Of(t).ByInc { // map order does not matter
			if g.Cleanup.MayBegin() {
				return true
			}
		}
	}
	return false
}

// Restoration returns nil if an XREADGROUP of a group may be proposed, and otherwise a command to apply first.
func (e *Engine) Restoration(ref proto.GroupRef) proto.Command {
	e.shard.Store.Mu.RLock()
	defer e.shard.Store.Mu.RUnlock()
	gs := e.shard.Groups
	if g, _ := gs.Find(ref.Topic, ref.Group); g != nil && !g.Keyed() && !g.Busy() && g.Deployments.RestoresInSteps() {
		return &proto.Prepare{Topic: ref.Topic, Group: ref.Group, Restore: true}
	}
	return nil
}

// Preparation returns nil if an encoded receive may be proposed, and otherwise a command to apply before asking again.
// now is the cluster time, or 0 for that of the last entry. reordered says that an unapplied command may change the
// delivery order.
func (e *Engine) Preparation(receive []byte, now int64, reordered bool) proto.Command {
	info, err := proto.Inspect(receive)
	if err != nil {
		return nil
	}
	wanted := proto.Prepare{Topic: string(info.Topic), Group: string(info.Group)}
	if kind, r, _ := proto.OpenCommand(receive); kind == proto.CmdReceive {
		var v proto.ReceiveView
		v.Parse(&r)
		wanted.Deployment, wanted.Keys = string(v.Deployment), uint64(v.Max)
	}
	st := e.shard.Store
	st.Mu.Lock()
	defer st.Mu.Unlock()
	defer st.RecoverPageFault(nil)
	if st.Err() != nil {
		return nil
	}
	if step := keyed.Reserve(e.shard.Groups, wanted, reordered || now > st.Stamp.Cluster+expiryUnseenMax); step != nil {
		return step
	}
	return nil
}
