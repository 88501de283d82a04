package compat

import (
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// watchSet has a client's watched keys, each with its version at its first WATCH.
type watchSet struct {
	list []proto.Watch
	// later has the keys after the first watchesScanned, so that a usual transaction needs no map.
	later map[string]bool
	bytes int
}

const watchesScanned = 8

func (s *watchSet) add(w proto.Watch) {
	first := s.list[:min(len(s.list), watchesScanned)]
	if s.later[w.Key] || slices.ContainsFunc(first, func(old proto.Watch) bool { return old.Key == w.Key }) {
		return
	}
	if len(s.list) == watchesScanned {
		s.later = map[string]bool{}
	}
	if s.later != nil {
		s.later[w.Key] = true
	}
	s.list, s.bytes = append(s.list, w), s.bytes+len(w.Key)
}

// watchRounds limits how many times one WATCH deletes its expired keys and rereads their versions.
const watchRounds = 4

// readVersions returns the current versions of keys for WATCH. It first deletes those that have expired and are still stored, because
// their deletion would later count as a change.
func (c *conn) readVersions(keys []string) ([]proto.KeyInfo, error) {
	readOnly := c.readOnly
	c.readOnly = false // WATCH must not read key versions from a stale replica
	defer func() { c.readOnly = readOnly }()
	for round := 0; ; round++ {
		infos, err := query.With(c.read, query.Keys{Keys: keys})
		if err != nil {
			return nil, err
		}
		del := &proto.KeyDelete{}
		exec := proto.Exec{Ops: []proto.ExecOp{{Command: del}}}
		for i, k := range infos {
			if k.Expired() {
				del.Keys = append(del.Keys, keys[i])
				exec.Watches = append(exec.Watches, proto.Watch{Key: keys[i], Version: k.Version})
			}
		}
		if len(del.Keys) == 0 {
			return infos, nil
		}
		if round == watchRounds {
			return nil, errs.New(errs.Overloaded, "the watched keys kept expiring")
		}
		ctx, cancel := c.requestContext()
		_, err = c.s.backend.Propose(ctx, raft.Proposal{Command: exec.AppendTo(nil), Require: raft.Majority})
		cancel()
		if err != nil {
			return nil, errs.New(errs.Overloaded, "an expired key could not be deleted before WATCH").With(err)
		}
	}
}
