package push

import (
	"context"
	"encoding/json"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/application"
)

// Table names the replicated key-value table that holds the subscriptions, each under its ID, and the records of
// their applications. Package declared has documents there too.
const Table = "subscriptions"

// pageMax is how many items one paged query for subscriptions or topics asks for.
const pageMax = 500

// load reads Table. The caller may change the result.
func load(ctx context.Context, b Backend) (*catalog, error) { return new(catalogCache).load(ctx, b) }

// readTable returns the documents of Table, sorted by key.
func readTable(ctx context.Context, b Backend) (docs []proto.StoredDocument, _ error) {
	for after := ""; ; after = docs[len(docs)-1].Key {
		a, err := query.Read(ctx, b, query.Documents{Table: Table, After: after, Max: pageMax})
		if err != nil {
			return nil, err
		}
		docs = append(docs, a.Documents...)
		if !a.More || len(a.Documents) == 0 {
			return docs, nil
		}
	}
}

// add decodes a document of Table. It skips one that it cannot decode, which a newer release may have written.
func (c *catalog) add(doc *proto.StoredDocument) {
	if name, isRecord := strings.CutPrefix(doc.Key, recordPrefix); isRecord {
		if r, err := application.Decode(name, doc.Revision, doc.Value); err == nil {
			c.records = append(c.records, r)
		}
	} else if s, err := decode(doc); err == nil {
		c.subs = append(c.subs, s)
	}
}

func decode(doc *proto.StoredDocument) (*Subscription, error) {
	s := new(Subscription)
	if err := json.Unmarshal(doc.Value, settings.Subscription(s)); err != nil {
		return nil, err
	}
	s.ID, s.Revision = doc.Key, doc.Revision
	return s, nil
}

// find returns the subscription of this ID, nil for none.
func find(ctx context.Context, b Backend, id string) (*Subscription, error) {
	stored, err := query.Read(ctx, b, query.Document{Table: Table, Key: id})
	if stored == nil || strings.HasPrefix(id, recordPrefix) {
		return nil, err
	}
	return decode(stored)
}

// put stores a subscription if it is still at the revision it was read at (0: it must not exist).
func put(ctx context.Context, b Backend, s *Subscription, revision uint64) error {
	value, err := json.Marshal(settings.Subscription(s))
	if err != nil {
		return errs.Of(errs.Internal).With(err)
	}
	r, err := apply(ctx, b, &proto.Document{Table: Table, Key: s.ID, Value: value, IfRevision: revision, IfAbsent: revision == 0})
	if err != nil {
		return err
	}
	s.Revision = r.Revision
	return nil
}

// apply proposes a command, and turns a result code other than OK into an error.
func apply(ctx context.Context, b Backend, c proto.Command) (raft.Reply, error) {
	r, err := b.Propose(ctx, raft.Proposal{Command: c.AppendTo(nil)})
	if err == nil && r.Code != errs.OK {
		e := errs.Of(r.Code)
		e.RetryAfter = r.RetryAfter
		err = e
	}
	return r, err
}

// matchingTopics returns, by prefix, the existing topics that match the prefix patterns of subs.
func matchingTopics(ctx context.Context, b Backend, subs []*Subscription) (known map[string][]string, err error) {
	known = make(map[string][]string)
	for _, s := range subs {
		if prefix, wild := strings.CutSuffix(s.Topic, "*"); wild && known[prefix] == nil {
			if known[prefix], err = topics(ctx, b, prefix); err != nil {
				return nil, err
			}
		}
	}
	return known, nil
}

// topics lists the topics that begin with prefix and have names that are valid in the HTTP protocol.
func topics(ctx context.Context, b Backend, prefix string) ([]string, error) {
	out := []string{}
	after := ""
	if prefix != "" {
		// Start just below the prefix, so that a topic named exactly like it is included.
		after = prefix[:len(prefix)-1] + string([]byte{prefix[len(prefix)-1] - 1, 0xff})
	}
	for {
		a, err := query.Read(ctx, b, query.Topics{After: after, Max: pageMax})
		if err != nil {
			return nil, err
		}
		for i := range a.Topics {
			after = a.Topics[i].Name
			if len(after) >= len(prefix) && after[:len(prefix)] > prefix {
				return out, nil
			}
			if Matches(prefix+"*", after) {
				out = append(out, after)
			}
		}
		if !a.More || len(a.Topics) == 0 {
			return out, nil
		}
	}
}
