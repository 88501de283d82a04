package auth

import (
	"context"
	"encoding/json"
	"fmt"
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

func documents(table string, query func(engine.Query) (engine.Answer, error)) ([]engine.StoredDocument, error) {
	var all []engine.StoredDocument
	for after := ""; ; {
		answer, err := query(engine.Query{Kind: engine.QueryDocuments, Table: table, After: after, Max: 1000})
		if err != nil {
			return nil, err
		}
		all = append(all, answer.Documents...)
		if !answer.More || len(answer.Documents) == 0 {
			return all, nil
		}
		after = answer.Documents[len(answer.Documents)-1].Key
	}
}

// Stored reads the replicated token table through query. A document that cannot be parsed is returned as a token with only a name, and
// reported in unreadable.
func Stored(query func(engine.Query) (engine.Answer, error)) (tokens []Token, unreadable, err error) {
	docs, err := documents(Table, query)
	if err != nil {
		return nil, nil, err
	}
	tokens = make([]Token, 0, len(docs))
	for _, d := range docs {
		var t Token
		if e := json.Unmarshal(d.Value, &t); e != nil || t.Name != d.Key {
			unreadable = fmt.Errorf("the stored token %q cannot be parsed", d.Key)
			// Keep a placeholder for the unreadable token, so that authentication stays required.
			t = Token{Name: d.Key}
		}
		tokens = append(tokens, t)
	}
	return tokens, unreadable, nil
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
	changed, cancel := b.Watch(raft.WatchDocuments, Table)
	defer cancel()
	query := func(q engine.Query) (engine.Answer, error) { return b.Query(ctx, q) }
	for {
		wait := followEvery
		tokens, problem, err := Stored(query)
		if err == nil {
			if e := a.SetStored(tokens); problem == nil {
				problem = e
			}
			if problem != nil {
				log.Warn("a stored token cannot be used", "error", problem)
			}
		} else {
			wait = followRetry
			if c := errs.CodeOf(err); ctx.Err() == nil && c != errs.NoLeader && c != errs.NotLeader && c != errs.Draining {
				log.Warn("the cluster's tokens cannot be read", "error", err)
			}
		}
		timer := time.NewTimer(wait)
		select {
		case <-changed:
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return
		}
		timer.Stop()
	}
}
