package ledger

import (
	"math/rand/v2"
	"slices"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/testenv"
)

func TestLossesKeepTheLastReasonOfEachOffset(t *testing.T) {
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	reasons := []proto.LossReason{proto.NotLost, proto.LostSkipped, proto.LostDropped}
	model := slices.Repeat(reasons[:1], 48)
	var l Losses
	for range 5000 {
		from, n, why := r.Uint64N(40), r.Uint64N(8), reasons[r.IntN(3)]
		l.Record(from, from+n, why)
		for i := range n {
			model[from+i] = why
		}
		row := proto.NewReader(l.Append(nil))
		l = ParseLosses(&row)
		if row.Err() != nil {
			t.Fatal(row.Err())
		}
		for off, want := range model {
			if got := l.Reason(uint64(off)); got != want {
				t.Fatalf("offset %d of %v: %v, want %v", off, l, got, want)
			}
		}
	}
}

func TestOldestLossesBecomeUncertainAtTheLimit(t *testing.T) {
	var l Losses
	for i := range uint64(lossesMax + 1) {
		l.Record(3*i+1, 3*i+2, proto.LostDropped)
		l.Record(3*i+2, 3*i+3, proto.LostDropped)
	}
	if want := (Losses{{1, 6, Uncertain}, {7, 9, proto.LostDropped}}); len(l) != lossesMax || !slices.Equal(l[:2], want) {
		t.Errorf("%d ranges, beginning with %v", len(l), l[:2])
	}
}
