package streamcmd

import (
	"math"
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/proto"
)

// FuzzStreamID: an ID is read as the number that it is, by the short way and by the one that does as C does; what is written of it
// is read as the same ID; and a range that leaves it out begins and ends beside it.
func FuzzStreamID(f *testing.F) {
	for _, s := range []string{
		"5-1", "0-0", "5", "5-", "-5", "5--1", "+5-1", " 5", "05-01", "-", "+", "$", "(5-1", "5-1-1", "0x5", "", "1-*", "5-1\x00x", strings.Repeat("1", 130),
		"18446744073709551615-18446744073709551615", "18446744073709551616-1", "9999999999999999999-9999999999999999999", "1700000000000-0",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		id, ok := parseID(b, math.MaxUint64, false)
		if simple, short := parseSimpleID(b); short {
			// C skips blanks, the short way does not know them.
			if long, ok := parseID(append([]byte(" "), b...), 0, false); !ok || long != simple {
				t.Fatalf("%q is %v by the short way, and %v, %v by the long one", b, simple, long, ok)
			}
		}
		if !ok {
			return
		}
		text := render.AppendID(nil, id)
		if again, ok := parseID(text, 0, false); !ok || again != id {
			t.Fatalf("%q is %v, which is written %s and read as %v, %v", b, id, text, again, ok)
		}
		open := append([]byte("("), text...)
		if from, refusal := parseRangeStart(open); refusal == "" {
			if before, ok := from.Prev(); !ok || before != id {
				t.Fatalf("%s begins at %v", open, from)
			}
		} else if id != proto.StreamIDMax {
			t.Fatalf("%s: %s", open, refusal)
		}
		if to, refusal := parseRangeEnd(open); refusal == "" {
			if behind, ok := to.Next(); !ok || behind != id {
				t.Fatalf("%s ends at %v", open, to)
			}
		} else if id != proto.StreamIDMin {
			t.Fatalf("%s: %s", open, refusal)
		}
	})
}
