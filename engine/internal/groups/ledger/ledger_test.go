package ledger

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"tercet.dev/tercet/engine/proto"
)

// Merged credits may delay a count, but never raise it or change the total.
func TestLedgerNeverOvercounts(t *testing.T) {
	const size = 20_000
	r := rand.New(rand.NewPCG(1, 2))
	var l Ledger
	taken, counted, missed := make([]bool, size), uint64(0), uint64(0)
	for low := 0; low < size; low += 10 {
		for range 6 {
			if off := low + r.IntN(2000); off < size && !taken[off] {
				taken[off] = true
				l.MarkOne(uint64(off))
			}
		}
		for _, ok := range taken[low : low+10] {
			if !ok {
				missed++
			}
		}
		counted += l.Close(uint64(low + 10))
		if counted > missed || missed-counted > 200 || len(l.Credits) > creditsMax {
			t.Fatalf("at %d: counted %d of %d with %d credits", low, counted, missed, len(l.Credits))
		}
		in := proto.NewReader(l.Append(nil))
		if decoded := Parse(&in); !in.Done() || fmt.Sprint(decoded) != fmt.Sprint(l) {
			t.Fatalf("%v decodes to %v", l, decoded)
		}
	}
	if counted != missed {
		t.Errorf("counted %d in total, want %d", counted, missed)
	}
}

func TestUnmarkUndoesMarkOne(t *testing.T) {
	const size = 2000
	l := Ledger{Low: size}
	for n, off := range rand.New(rand.NewPCG(1, 2)).Perm(size) {
		credited := l.Unmark(uint64(off))
		in := proto.NewReader(l.Append(nil))
		if decoded := Parse(&in); !credited || !in.Done() || decoded.Unaccounted(size) != uint64(n+1) {
			t.Fatalf("after %d offsets, the last of them %d: %v", n+1, off, l)
		}
	}
	if credited := l.Unmark(0); credited {
		t.Error("an empty ledger had a credit")
	}
}
