package compat

import (
	"context"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/engine/proto"
)

// checkingBackend counts the quorum checks that a leader would make for stream lengths.
type checkingBackend struct {
	*fakeBackend
	checks atomic.Int32
}

func (b *checkingBackend) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	if shared := keyread.CheckFrom(ctx); q.Kind == proto.QueryStreamLen && !shared.Covers(1) {
		b.checks.Add(1)
		shared.Record(1)
	}
	return b.fakeBackend.Query(ctx, q)
}

func TestPipelinedReadsShareQuorumCheck(t *testing.T) {
	b := &checkingBackend{fakeBackend: newFake()}
	_, addr := start(t, Options{Backend: b})
	c := dial(t, addr)
	const read = "XLEN k\r\n"
	for _, step := range []struct {
		name, input string
		replies     int
		checks      int32
	}{
		{"one read", read, 1, 1},
		{"another read", read, 1, 1},
		{"reads that arrive together", read + read + read, 3, 1},
		{"another command between them", read + read + "PING\r\n" + read + read, 5, 1},
		{"a wait between them", read + "WAIT 0 0\r\n" + read, 3, 2},
		{"a read and the start of another", read + read[:4], 1, 1},
		{"its end", read[4:], 1, 1},
	} {
		c.raw(step.input)
		for range step.replies {
			if got := c.reply(); got[0] != ':' && got != "+PONG" {
				t.Fatalf("%s: %s", step.name, got)
			}
		}
		if got := b.checks.Swap(0); got != step.checks {
			t.Errorf("%s: %d quorum checks, want %d", step.name, got, step.checks)
		}
	}
}
