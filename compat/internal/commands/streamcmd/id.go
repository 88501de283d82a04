package streamcmd

import (
	"math"
	"strconv"
	"strings"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
)

// Valkey's error texts about streams.
const (
	errInvalidID     = "ERR Invalid stream ID specified as stream command argument"
	errIntervalStart = "ERR invalid start ID for the interval"
	errIntervalEnd   = "ERR invalid end ID for the interval"
	errGroupNeedsKey = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically."
)

func errNoGroup(key, group string) string {
	return "NOGROUP No such key '" + argv.PlainKey(key) + "' or consumer group '" + group + "'"
}

func errNoGroupOfKey(key, group string) string {
	return "NOGROUP No such consumer group '" + group + "' for key name '" + argv.PlainKey(key) + "'"
}

// parseUint parses a number as Valkey does, with C's strtoull. It accepts leading white space, a sign and leading zeros. A negative number
// wraps around if it has leading white space or zeros.
func parseUint(s string) (uint64, bool) {
	if n, ok := resp.ParseInt([]byte(s)); ok {
		return uint64(n), n >= 0
	}
	t := strings.TrimLeft(s, " \t\n\v\f\r")
	t, neg := strings.CutPrefix(t, "-")
	if !neg {
		t = strings.TrimPrefix(t, "+")
	}
	n, err := strconv.ParseUint(t, 10, 64)
	if err != nil {
		return 0, false
	}
	if neg {
		n = -n
	}
	return n, true
}

// idBytesMax is the length of the longest argument that Valkey accepts as a stream ID.
const idBytesMax = 127

// parseID parses a stream ID. missing is the default sequence number. "-" and "+" are accepted only if extremes is set.
func parseID(b []byte, missing uint64, extremes bool) (proto.StreamID, bool) {
	if id, ok := parseSimpleID(b); ok {
		return id, true
	}
	if len(b) > idBytesMax {
		return proto.StreamID{}, false
	}
	s := argv.Clip(b, idBytesMax)
	switch s {
	case "-":
		return proto.StreamIDMin, extremes
	case "+":
		return proto.StreamIDMax, extremes
	}
	var ok bool
	ms, seq, hasSeq := strings.Cut(s, "-")
	id := proto.StreamID{Seq: missing}
	if id.Ms, ok = parseUint(ms); !ok {
		return id, false
	}
	if hasSeq {
		id.Seq, ok = parseUint(seq)
	}
	return id, ok
}

// parseSimpleID reads the usual form, digits-digits, without copying.
func parseSimpleID(b []byte) (id proto.StreamID, ok bool) {
	i := 0
	digits := func() (n uint64, ok bool) {
		from := i
		for i < len(b) && b[i] >= '0' && b[i] <= '9' && i-from < 19 {
			n = n*10 + uint64(b[i]-'0')
			i++
		}
		return n, i > from
	}
	if id.Ms, ok = digits(); !ok || i >= len(b) || b[i] != '-' {
		return id, false
	}
	i++
	id.Seq, ok = digits()
	return id, ok && i == len(b)
}

// parseIDs parses IDs without writing an error, because the error for an invalid ID depends on the key.
func parseIDs(list [][]byte) ([]proto.StreamID, bool) {
	out := make([]proto.StreamID, len(list))
	for i, b := range list {
		id, ok := parseID(b, 0, false)
		if !ok {
			return nil, false
		}
		out[i] = id
	}
	return out, true
}

// parseRangeStart parses a range bound: an ID, "-", "+", or "(" and an exclusive ID. It returns the error text, if any.
func parseRangeStart(b []byte) (proto.StreamID, string) {
	id, open, ok := parseBound(b, 0)
	if !ok {
		return id, errInvalidID
	}
	if open {
		if id, ok = id.Next(); !ok {
			return id, errIntervalStart
		}
	}
	return id, ""
}

func parseRangeEnd(b []byte) (proto.StreamID, string) {
	id, open, ok := parseBound(b, math.MaxUint64)
	if !ok {
		return id, errInvalidID
	}
	if open {
		if id, ok = id.Prev(); !ok {
			return id, errIntervalEnd
		}
	}
	return id, ""
}

// parseRange parses both bounds of a range of stream IDs. It returns the error text, if any.
func parseRange(from, to []byte) (start, end proto.StreamID, text string) {
	start, text = parseRangeStart(from)
	if text == "" {
		end, text = parseRangeEnd(to)
	}
	return start, end, text
}

func parseBound(b []byte, missing uint64) (id proto.StreamID, open, ok bool) {
	if len(b) > 1 && b[0] == '(' {
		id, ok = parseID(b[1:], missing, false)
		return id, true, ok
	}
	id, ok = parseID(b, missing, true)
	return id, false, ok
}
