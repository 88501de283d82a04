package auth

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/access"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// Table names the replicated key-value table that holds the cluster's tokens, keyed by name.
const Table = "tokens"

// Backend is the node interface that Follow uses. *raft.Node implements it.
type Backend interface {
	Query(ctx context.Context, q engine.Query) (engine.Answer, error)
	Watch(kind raft.WatchKind, name string) (<-chan struct{}, func())
}

// Stored reads the replicated token table through query. A document that cannot be parsed is returned as a token with only a name, and
// reported in unreadable.
func Stored(query func(engine.Query) (engine.Answer, error)) (tokens []Token, unreadable, err error) {
	documents, err := readTable(query)
	if err != nil {
		return nil, nil, err
	}
	tokens, unreadable = parseStored(documents)
	return tokens, unreadable, nil
}

func readTable(query func(engine.Query) (engine.Answer, error)) (access.Credentials, error) {
	for all, q := (access.Credentials{}), (engine.Query{Kind: engine.QueryDocuments, Table: Table, Max: 1000}); ; {
		a, err := query(q)
		for _, d := range a.Documents {
			all[d.Key], q.After = access.Credential{Value: d.Value, Revision: d.Revision}, d.Key
		}
		if err != nil || !a.More || len(a.Documents) == 0 {
			return all, err
		}
	}
}

func parseStored(stored access.Credentials) (tokens []Token, unreadable error) {
	tokens = make([]Token, len(stored))
	for i, name := range slices.Sorted(maps.Keys(stored)) {
		if t := &tokens[i]; json.Unmarshal(stored[name].Value, t) != nil || t.Name != name {
			unreadable = fmt.Errorf("the stored token %q cannot be parsed", name)
			// Keep a placeholder for the unreadable token, so that authentication stays required.
			*t = Token{Name: name}
		}
	}
	return tokens, unreadable
}

// localState is a Backend whose own replica can be read without a quorum.
type localState interface {
	Status() raft.Status
	StaleQuery(q engine.Query) (engine.Answer, error)
}

// Follow keeps the stored tokens in sync with the replicated table until ctx ends. Without a quorum,
// the last known tokens stay in use.
func (a *Authenticator) Follow(ctx context.Context, b Backend, log hclog.Logger) {
	changed, cancel := b.Watch(raft.WatchDocuments, Table)
	defer cancel()
	t := access.NewTable(access.Source{
		Name: Table,
		Leader: func(ctx context.Context) (access.Credentials, error) {
			current, err := readTable(func(q engine.Query) (engine.Answer, error) { return b.Query(ctx, q) })
			if c := errs.CodeOf(err); err != nil && ctx.Err() == nil && c != errs.NoLeader && c != errs.NotLeader && c != errs.Draining {
				log.Warn("the cluster's tokens cannot be read", "error", err)
			}
			return current, err
		},
		Replica: func() (access.Replica, error) {
			local, ok := b.(localState)
			if !ok {
				return access.Replica{}, errors.ErrUnsupported
			}
			status := local.Status()
			own, err := readTable(local.StaleQuery)
			return access.Replica{Applied: status.AppliedIndex, Credentials: own, Joining: status.Role == raft.NonVoter || status.Role == raft.Outsider}, err
		},
		Install: func(c access.Credentials, loaded bool) {
			tokens, problem := parseStored(c)
			if problem = cmp.Or(problem, a.setStored(tokens, loaded)); problem != nil {
				log.Warn("a stored token cannot be used", "error", problem)
			}
		},
	})
	if store, ok := b.(access.Store); ok {
		store.Persist(t)
	}
	a.source.Store(t)
	t.Follow(ctx, changed)
}

// Reload returns once every change that the replicated table had before the call is in force. It
// does nothing before Follow has been called.
func (a *Authenticator) Reload(ctx context.Context) error {
	if t := a.source.Load(); t != nil {
		return t.Reload(ctx)
	}
	return nil
}

// PresumedOff reports whether the tokens have not been loaded through a leader, and neither the
// configuration nor the last known tokens require a credential.
func (a *Authenticator) PresumedOff() bool {
	t := a.table.Load()
	return t.lastKnown != nil && !t.lastKnown.required
}
