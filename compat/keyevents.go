package compat

import (
	"context"
	"time"

	"tercet.dev/tercet/compat/advice"
	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/documents"
)

// This file has the setting of keyspace notifications. The engine makes the events, and pubsub.Feed delivers them.

// keyEventsTimeout bounds the wait for the leader's value, because CONFIG also answers during an outage.
const keyEventsTimeout = 500 * time.Millisecond

func readKeyEvents(query documents.Query) (keyevent.Flags, error) {
	stored, err := documents.Read(query, keyevent.Table, keyevent.Parameter)
	if len(stored) == 0 {
		return 0, err
	}
	return keyevent.Parse(string(stored[0].Value))
}

// sendsKeyEvents reports whether this node's subscribers can get notifications.
func (s *Server) sendsKeyEvents() bool { return s.messages != nil && s.upstream == nil }

// keyEvents returns the leader's value of the setting or, failing that, this node's.
func (s *Server) keyEvents() (_ keyevent.Flags, current bool) {
	if !s.sendsKeyEvents() {
		return 0, true
	}
	if s.backend.Status().Leader != "" {
		ctx, cancel := context.WithTimeout(s.ctx, keyEventsTimeout)
		defer cancel()
		if flags, err := readKeyEvents(documents.Linearizable(ctx, s.backend)); err == nil {
			return flags, true
		}
	}
	flags, _ := readKeyEvents(s.backend.StaleQuery) // fails only on a node that has stopped
	return flags, false
}

// changeKeyEvents checks a value of CONFIG SET, and returns the change or an error reply. The value in
// force is no change. Confirming that notifications are off needs no leader.
func (s *Server) changeKeyEvents(value []byte) (*configChange, string) {
	flags, err := keyevent.Parse(string(value))
	if err != nil {
		return nil, configSetFailed(keyevent.Parameter, err.Error())
	}
	switch known, current := s.keyEvents(); {
	case flags == known && (current || flags == 0):
		return nil, ""
	case s.upstream != nil:
		s.refusals.Add(advice.ConfigSet + keyevent.Parameter)
		return nil, configSetFailed(keyevent.Parameter, errImmutable+" (subscriptions go to the upstream: set it there)")
	case !s.sendsKeyEvents():
		return nil, configSetFailed(keyevent.Parameter, errImmutable)
	}
	return &configChange{keyevent.Parameter, func(ctx context.Context) error {
		return documents.Write(ctx, s.backend, keyevent.Table, keyevent.Parameter, []byte(flags.String()))
	}}, ""
}

// followKeyEvents makes a follower apply each commit at once while it has subscribers and notifications
// are on. Otherwise the last event of a burst would wait for the leader's next message.
func (s *Server) followKeyEvents() {
	changed, endWatch := s.backend.Watch(raft.WatchDocuments, keyevent.Table)
	defer endWatch()
	for s.ctx.Err() == nil {
		ctx, cancel := context.WithCancel(s.ctx)
		var occupancy <-chan struct{}
		if flags, _ := readKeyEvents(s.backend.StaleQuery); flags.Sends(keyevent.All) {
			occupancy = s.bus.OccupancyChanged()
			if s.bus.Clients() > 0 {
				s.wg.Go(func() { s.keys.FollowCommits(ctx) })
			}
		}
		select {
		case <-changed:
		case <-occupancy:
		case <-ctx.Done():
		}
		cancel()
	}
}
