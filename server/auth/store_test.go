package auth

import (
	"context"
	"encoding/json"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// catchingUp is a node whose own state is from before the first token. Each reading waits for the test.
type catchingUp struct {
	tokens  []proto.StoredDocument
	readers chan error
	changed chan struct{}
	done    <-chan struct{}
}

func (b *catchingUp) answer(documents []proto.StoredDocument) (proto.Answer, error) {
	select {
	case err := <-b.readers:
		return proto.Answer{Documents: documents}, err
	case <-b.done:
		return proto.Answer{}, errs.Of(errs.NoLeader)
	}
}

func (b *catchingUp) Query(context.Context, proto.Query) (proto.Answer, error) {
	return b.answer(b.tokens)
}

func (b *catchingUp) StaleQuery(proto.Query) (proto.Answer, error) { return proto.Answer{}, nil }

func (b *catchingUp) Status() raft.Status { return raft.Status{AppliedIndex: 1} }

func (b *catchingUp) Watch(raft.WatchKind, string) (<-chan struct{}, func()) {
	return b.changed, func() {}
}

// TestFollowWhileCatchingUp: what a node has applied itself takes no token back, and neither does a reading that fails.
func TestFollowWhileCatchingUp(t *testing.T) {
	value, err := json.Marshal(&Token{Name: "root", SHA256: hashOf("secret"), Scopes: []string{"admin"}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	b := &catchingUp{
		tokens:  []proto.StoredDocument{{Key: "root", Value: value, Revision: 2}},
		readers: make(chan error), changed: make(chan struct{}), done: ctx.Done(),
	}
	a, err := New(Options{Stored: true})
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() { a.Follow(ctx, b, nil, hclog.NewNullLogger()) })
	defer wg.Wait()
	defer cancel()
	for _, reading := range []error{nil, nil, errs.Of(errs.Overloaded), nil} {
		b.readers <- reading
		b.changed <- struct{}{}
		if !a.Required() {
			t.Fatal("no token is required any more")
		}
	}
}
