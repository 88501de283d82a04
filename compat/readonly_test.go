package compat

import (
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/proto"
)

// staleBackend counts the reads of its own state.
type staleBackend struct {
	*fakeBackend
	stale atomic.Int32
}

func (s *staleBackend) StaleQuery(q proto.Query) (proto.Answer, error) {
	if q.Kind != proto.QueryDocuments { // not the server's own read of its users
		s.stale.Add(1)
	}
	return s.fakeBackend.StaleQuery(q)
}

// TestReadOnly: where every node shows itself as the primary, READONLY alone changes nothing: only a client that has said that
// it knows of stale answers is given a follower's state.
func TestReadOnly(t *testing.T) {
	b := &staleBackend{fakeBackend: newFake()}
	b.leading = false
	_, addr := start(t, Options{Backend: b})
	c := dial(t, addr)
	c.do("HELLO", "3")
	c.want("READONLY", "+OK")
	c.want("XLEN k", ":0")
	if n := b.stale.Load(); n != 0 {
		t.Errorf("READONLY alone made %d reads stale", n)
	}
	c.want("CLIENT CAPA stale", "+OK")
	c.want("XLEN k", "|1|+stale|#t|:0")
	if n := b.stale.Load(); n != 1 {
		t.Errorf("%d reads were stale, want 1", n)
	}
	c.want("READWRITE", "+OK")
	c.want("XLEN k", ":0")
}
