package credentials

import (
	"context"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/raft/documents"
)

// pendingTable has a document TABLE/MEMBER, with the member's incarnation, while it lacks a revocation.
const pendingTable = "pending-revocations"

// recordTimeout bounds a write to pendingTable.
const recordTimeout = time.Second

func (s *Store) record(m raft.NodeStatus, table string) {
	s.log.Warn("a node has not confirmed a revocation, and accepts the old credential for what it serves alone", "member", m.ID, "table", table)
	s.write(&proto.Document{Table: pendingTable, Key: table + "/" + m.ID, Value: []byte(m.Incarnation)})
}

func (s *Store) write(d *proto.Document) {
	p := raft.Proposal{Command: d.AppendTo(nil), Require: raft.Majority, Timeout: recordTimeout}
	if _, err := s.node.Propose(s.ctx, p); err != nil && s.ctx.Err() == nil {
		s.log.Warn("cannot update the pending revocations", "key", d.Key, "error", err)
	}
}

func (s *Store) records() []proto.StoredDocument {
	all, _ := documents.Read(s.node.StaleQuery, pendingTable, "") // fails only on a node that has stopped
	return all
}

// parse returns a record's table and member. ok is false if the member was removed or replaced.
func (s *Store) parse(d proto.StoredDocument) (table, member string, ok bool) {
	table, member, _ = strings.Cut(d.Key, "/")
	return table, member, slices.ContainsFunc(s.node.Status().Nodes, func(m raft.NodeStatus) bool {
		return m.ID == member && m.Incarnation == string(d.Value)
	})
}

// Pending implements access.Store.
func (s *Store) Pending() (members []string) {
	for _, d := range s.records() {
		if _, member, ok := s.parse(d); ok && !slices.Contains(members, member) {
			members = append(members, member)
		}
	}
	return members
}

// followPending deletes, on the leader, the records of members that have caught up or left.
func (s *Store) followPending() {
	changed, stop := s.node.Watch(raft.WatchDocuments, pendingTable)
	defer stop()
	for {
		var retry <-chan time.Time
		for _, d := range s.records() {
			if _, leads := s.node.Leading(); leads {
				s.settle(d)
			}
			retry = time.After(retryEvery)
		}
		select {
		case <-changed:
		case <-retry:
		case <-s.ctx.Done():
			return
		}
	}
}

func (s *Store) settle(d proto.StoredDocument) {
	ctx, cancel := context.WithTimeout(s.ctx, access.MaxAge)
	defer cancel()
	if table, member, ok := s.parse(d); !ok || s.has(ctx, member, table) {
		s.write(&proto.Document{Table: pendingTable, Key: d.Key, Delete: true, IfRevision: d.Revision})
	}
}
