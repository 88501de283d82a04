package kv

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"strconv"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/input/glob"
)

// One step of SCAN examines at most scanKeysMax keys, and ends after about scanStepsMax steps of its pattern: writes wait meanwhile.
const (
	scanKeysMax  = 10_000
	scanStepsMax = 1 << 22
)

func (k *Keyspace) scanKeys(s ScanStep, visit func(name []byte, s Stat) bool) (next uint64, steps int) {
	left, more := min(s.Count, scanKeysMax), true
	last := uint64(math.MaxUint64)
	resume := k.scanHeaders(k.DB, s.Cursor, func(cursor uint64, name []byte, h *header) bool {
		if !more && cursor != last {
			next = cursor
			return false
		}
		last, left, steps = cursor, max(left, 1)-1, steps+1
		if !k.lapsed(h) && (s.Kind == "" || s.Kind == h.kind.String()) && (s.Match == "" || glob.MatchCounting(s.Match, string(name), &steps)) {
			more = visit(name, Stat{Kind: h.kind, Expiry: h.expiry, Version: h.version}) && more
		}
		more = more && left > 0 && steps < scanStepsMax
		return true
	})
	return cmp.Or(next, resume), steps
}

// listKeys is scanKeys for a reply.
func (k *Keyspace) listKeys(s ScanStep, names []Value) (_ []Value, next uint64) {
	next, steps := k.scanKeys(s, func(name []byte, _ Stat) bool {
		names = append(names, k.bulk(bytes.Clone(name)))
		return k.replied < k.Room/2
	})
	k.spend(steps * elementWork)
	return names, next
}

func cmdScan(k *Keyspace, args [][]byte) Value {
	cursor, err := strconv.ParseUint(string(args[1]), 10, 64)
	if err != nil {
		fail("ERR invalid cursor")
	}
	s, none, emptyPattern := ScanStep{Cursor: cursor, Count: 10}, false, false
	for i := 2; i < len(args); i += 2 {
		if i+1 == len(args) {
			fail(errSyntax)
		}
		switch value := args[i+1]; lower(args[i]) {
		case "count":
			intArg(value)
			s.Count = uint64(intFrom(value, 1, errSyntax))
		case "match":
			s.Match, emptyPattern = string(value), len(value) == 0
			none = none || emptyPattern && k.Level < feature.Level6
		case "type":
			s.Kind = lower(value)
			none = none || s.Kind == ""
		default:
			fail(errSyntax)
		}
	}
	if none {
		s.Kind = KindNone.String()
	}
	names, next := k.listKeys(s, nil)
	if emptyPattern { // it matches the empty key alone
		names = slices.DeleteFunc(names, func(name Value) bool { return len(name.Bytes) > 0 })
	}
	return Array([]Value{Bulk(strconv.AppendUint(nil, next, 10)), Array(names)})
}

func cmdKeys(k *Keyspace, args [][]byte) Value {
	var names []Value
	if len(args[1]) == 0 { // this pattern matches the empty key alone
		if k.open(args[1]).kind != KindNone {
			names = append(names, Bulk(args[1]))
		}
		return Array(names)
	}
	for s := (ScanStep{Count: scanKeysMax, Match: string(args[1])}); ; {
		k.allocate(len(names) * valueBytes * 5 / 4) // the list may be copied
		names, s.Cursor = k.listKeys(s, names)
		if s.Cursor == 0 {
			return Array(names)
		}
	}
}

// pickKey returns the first live key from a cursor that Seed picks, or nil if the keys it examines have all expired.
func (k *Keyspace) pickKey() (picked []byte) {
	left := scanKeysMax
	for _, from := range []uint64{k.Seed & cursorMax, 0} {
		resume := k.scanHeaders(k.DB, from, func(_ uint64, name []byte, h *header) bool {
			left--
			if !k.lapsed(h) {
				picked = append([]byte{}, name...)
			}
			return picked == nil && left > 0
		})
		if resume != 0 {
			k.Budget.exceed()
		}
		if picked != nil {
			break
		}
	}
	return picked
}

func cmdRandomKey(k *Keyspace, _ [][]byte) Value {
	if name := k.pickKey(); name != nil {
		return Bulk(name)
	}
	return Null
}
