package auth

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/raft/documents"
)

// Table names the replicated key-value table that holds the cluster's tokens, keyed by name.
const Table = "tokens"

// Backend is the node interface that Follow uses. *raft.Node implements it.
type Backend interface {
	documents.Replica
	Query(ctx context.Context, q proto.Query) (proto.Answer, error)
	Watch(kind raft.WatchKind, name string) (<-chan struct{}, func())
}

// Stored reads the replicated token table through query. A document that cannot be parsed is returned as a token with only a name, and
// reported in unreadable.
func Stored(query func(proto.Query) (proto.Answer, error)) (tokens []Token, unreadable, err error) {
	stored, err := documents.Credentials(query, Table)
	if err != nil {
		return nil, nil, err
	}
	tokens, unreadable = parseStored(stored)
	return tokens, unreadable, nil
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

// Follow keeps the stored tokens in sync with the replicated table until ctx ends. Without a quorum,
// the last known tokens stay in use. store, unless it is nil, keeps them across restarts.
func (a *Authenticator) Follow(ctx context.Context, b Backend, store access.Store, log hclog.Logger) {
	changed, cancel := b.Watch(raft.WatchDocuments, Table)
	defer cancel()
	t := access.NewTable(access.Source{
		Name: Table,
		Leader: func(ctx context.Context) (access.Credentials, error) {
			current, err := documents.Credentials(documents.Linearizable(ctx, b), Table)
			if c := errs.CodeOf(err); err != nil && ctx.Err() == nil && c != errs.NoLeader && c != errs.NotLeader && c != errs.Draining {
				log.Warn("the cluster's tokens cannot be read", "error", err)
			}
			return current, err
		},
		Replica: func() (access.Replica, error) { return documents.LocalCredentials(b, Table) },
		Install: func(c access.Credentials, loaded bool) {
			tokens, problem := parseStored(c)
			problem = cmp.Or(problem, a.setStored(tokens, loaded))
			if problem != nil {
				log.Warn("a stored token cannot be used", "error", problem)
			}
		},
	})
	if store != nil {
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
