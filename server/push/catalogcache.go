package push

import (
	"bytes"
	"context"
	"sync"

	"tercet.dev/tercet/engine/proto"
)

// A catalogCache keeps the decoded documents of Table. Each change of a subscription reads the whole table several
// times, and decoding costs far more than reading. The table is still read each time, so the result is never stale.
type catalogCache struct {
	mu    sync.Mutex
	byKey map[string]*cachedDocument
}

type cachedDocument struct {
	stored  proto.StoredDocument
	decoded catalog
}

// load reads Table. The subscriptions and records are shared, so the caller must not change them.
func (c *catalogCache) load(ctx context.Context, b Backend) (*catalog, error) {
	docs, err := readTable(ctx, b)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	out, kept := new(catalog), make(map[string]*cachedDocument, len(docs))
	for _, doc := range docs {
		cached := c.byKey[doc.Key]
		if cached == nil || cached.stored.Revision != doc.Revision || !bytes.Equal(cached.stored.Value, doc.Value) {
			doc.Value = bytes.Clone(doc.Value) // it may point into a whole page of documents
			cached = &cachedDocument{stored: doc}
			cached.decoded.add(&cached.stored)
		}
		kept[doc.Key] = cached
		out.subs, out.records = append(out.subs, cached.decoded.subs...), append(out.records, cached.decoded.records...)
	}
	c.byKey = kept
	return out, nil
}

// list returns all subscriptions, sorted by ID.
func (c *catalogCache) list(ctx context.Context, b Backend) ([]*Subscription, error) {
	all, err := c.load(ctx, b)
	if err != nil {
		return nil, err
	}
	return all.subs, nil
}
