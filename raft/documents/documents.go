// Package documents reads and writes tables of replicated configuration, such as tokens and routes.
package documents

import (
	"context"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
)

// Query reads a cluster's state. raft.Node.StaleQuery is one.
type Query = func(proto.Query) (proto.Answer, error)

// Node reads through the leader.
type Node interface {
	Query(context.Context, proto.Query) (proto.Answer, error)
}

// Linearizable returns the node's Query for one context.
func Linearizable(ctx context.Context, n Node) Query {
	return func(q proto.Query) (proto.Answer, error) { return n.Query(ctx, q) }
}

// Read returns the documents of a table in key order, or the one with the key if that is not empty.
func Read(read Query, table, key string) (all []proto.StoredDocument, err error) {
	for q := (query.Documents{Table: table, Key: key, Max: query.PageMax}); ; q.After = all[len(all)-1].Key {
		a, err := query.With(read, q)
		all = append(all, a.Documents...)
		if err != nil || !a.More || len(a.Documents) == 0 {
			return all, err
		}
	}
}

// Proposer writes through the leader.
type Proposer interface {
	Propose(context.Context, raft.Proposal) (raft.Reply, error)
}

// Write stores a document unconditionally.
func Write(ctx context.Context, n Proposer, table, key string, value []byte) error {
	reply, err := n.Propose(ctx, raft.Proposal{Command: (&proto.Document{Table: table, Key: key, Value: value}).AppendTo(nil)})
	if err == nil && reply.Code != errs.OK {
		return errs.Of(reply.Code)
	}
	return err
}

// Credentials reads a table of tokens or users.
func Credentials(query Query, table string) (access.Credentials, error) {
	stored, err := Read(query, table, "")
	all := make(access.Credentials, len(stored))
	for _, d := range stored {
		all[d.Key] = access.Credential{Value: d.Value, Revision: d.Revision}
	}
	return all, err
}

// Replica is a node whose own state can be read without a quorum.
type Replica interface {
	Status() raft.Status
	StaleQuery(proto.Query) (proto.Answer, error)
}

// LocalCredentials implements access.Source.Replica.
func LocalCredentials(r Replica, table string) (access.Replica, error) {
	status := r.Status()
	own, err := Credentials(r.StaleQuery, table)
	return access.Replica{Applied: status.AppliedIndex, Credentials: own, Joining: status.Role == raft.NonVoter || status.Role == raft.Outsider}, err
}
