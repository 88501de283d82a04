package auth

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine"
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

func readTable(query func(engine.Query) (engine.Answer, error)) (all []engine.StoredDocument, _ error) {
	for q := (engine.Query{Kind: engine.QueryDocuments, Table: Table, Max: 1000}); ; q.After = all[len(all)-1].Key {
		a, err := query(q)
		if all = append(all, a.Documents...); err != nil || !a.More || len(a.Documents) == 0 {
			return all, err
		}
	}
}

func parseStored(documents []engine.StoredDocument) (tokens []Token, unreadable error) {
	tokens = make([]Token, len(documents))
	for i, d := range documents {
		if t := &tokens[i]; json.Unmarshal(d.Value, t) != nil || t.Name != d.Key {
			unreadable = fmt.Errorf("the stored token %q cannot be parsed", d.Key)
			// Keep a placeholder for the unreadable token, so that authentication stays required.
			*t = Token{Name: d.Key}
		}
	}
	return tokens, unreadable
}

// Intervals for rereading the replicated token table.
const (
	followRetry = 200 * time.Millisecond
	// followEvery is the interval of a fallback reload of the tokens. Changes normally arrive at once through a watch.
	followEvery = 30 * time.Second
)

// Follow keeps the stored tokens in sync with the replicated table until ctx ends. Reads are linearizable, because a lagging node's local
// state could still accept revoked tokens. While reads fail, the current tokens stay in use.
func (a *Authenticator) Follow(ctx context.Context, b Backend, log hclog.Logger) {
	if local, ok := b.(localState); ok {
		a.local.Store(&local)
	}
	changed, cancel := b.Watch(raft.WatchDocuments, Table)
	defer cancel()
	a.source.Store(&source{backend: b, log: log, turn: make(chan struct{}, 1)})
	for {
		wait := followEvery
		if err := a.Reload(ctx); err != nil {
			wait = followRetry
			if c := errs.CodeOf(err); ctx.Err() == nil && c != errs.NoLeader && c != errs.NotLeader && c != errs.Draining {
				log.Warn("the cluster's tokens cannot be read", "error", err)
			}
		}
		select {
		case <-changed:
		case <-time.After(wait):
		case <-ctx.Done():
			return
		}
	}
}

// source is where Follow reads the tokens.
type source struct {
	backend Backend
	log     hclog.Logger
	// turn orders the reads, so that an earlier state never replaces a later one.
	turn chan struct{}
	// last is the table that is in force, or nil before the first read.
	last *[]engine.StoredDocument
}

// Reload returns once every change that the replicated table had before the call is in force. It
// does nothing before Follow has been called.
func (a *Authenticator) Reload(ctx context.Context) error {
	s := a.source.Load()
	if s == nil {
		return nil
	}
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	documents, err := readTable(func(q engine.Query) (engine.Answer, error) { return s.backend.Query(ctx, q) })
	if err != nil || s.last != nil && reflect.DeepEqual(*s.last, documents) {
		return err
	}
	s.last = &documents
	tokens, problem := parseStored(documents)
	if problem = cmp.Or(problem, a.SetStored(tokens)); problem != nil {
		s.log.Warn("a stored token cannot be used", "error", problem)
	}
	return nil
}
