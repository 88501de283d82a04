package compat

import (
	"math"
	"strings"
	"time"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

// readArgs are the arguments of XREAD and XREADGROUP.
type readArgs struct {
	group, consumer []byte
	hasGroup        bool
	count           int64
	block           time.Duration
	noAck           bool
	claim           int64
	hasClaim        bool
	total, size     uint64
	keys, ids       [][]byte
}

func (c *conn) parseRead(a [][]byte, name string, symbol string) (readArgs, bool) {
	r := readArgs{block: noBlock}
	isGroup := name == "xreadgroup"
	var ok bool
	for i := 1; i < len(a); i++ {
		more := len(a) - 1 - i
		switch opt := a[i]; {
		case more > 0 && is(opt, "block"):
			i++
			if r.block, ok = c.timeout(a[i]); !ok {
				return r, false
			}
		case more > 0 && is(opt, "count"):
			i++
			if r.count, ok = c.integer(a[i]); !ok {
				return r, false
			}
			r.count = max(r.count, 0)
		case more > 0 && (is(opt, "maxcount") || is(opt, "maxsize")):
			i++
			n, ok := resp.ParseInt(a[i])
			if !ok || n < 1 {
				c.w.Error("ERR " + strings.ToUpper(string(opt)) + " must be a positive integer")
				return r, false
			}
			if is(opt, "maxcount") {
				r.total = uint64(n)
			} else {
				r.size = uint64(n)
			}
		case more > 0 && is(opt, "streams"):
			rest := a[i+1:]
			if len(rest)%2 != 0 {
				c.w.Error("ERR Unbalanced '" + name + "' list of streams: for each stream key an ID or '" + symbol + "' must be specified.")
				return r, false
			}
			r.keys, r.ids = rest[:len(rest)/2], rest[len(rest)/2:]
			i = len(a)
		case more >= 2 && is(opt, "group"):
			if !isGroup {
				c.w.Error("ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.")
				return r, false
			}
			r.hasGroup, r.group, r.consumer = true, a[i+1], a[i+2]
			i += 2
		case is(opt, "noack"):
			if !isGroup {
				c.w.Error("ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.")
				return r, false
			}
			r.noAck = true
		case more > 0 && is(opt, "claim"):
			if !isGroup {
				c.w.Error("ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.")
				return r, false
			}
			i++
			r.hasClaim = true
			if r.claim, ok = c.integerOr(a[i], "ERR min-idle-time is not an integer or out of range"); !ok {
				return r, false
			}
			if r.claim < 0 {
				c.w.Error("ERR min-idle-time must be a positive integer")
				return r, false
			}
		default:
			c.w.Error(errSyntax)
			return r, false
		}
	}
	switch {
	case r.keys == nil:
		c.w.Error(errSyntax)
	case isGroup && !r.hasGroup:
		c.w.Error("ERR Missing GROUP option for XREADGROUP")
	default:
		return r, true
	}
	return r, false
}

// timeout reads the milliseconds of BLOCK.
func (c *conn) timeout(b []byte) (time.Duration, bool) {
	n, ok := c.integerOr(b, "ERR timeout is not an integer or out of range")
	if !ok {
		return 0, false
	}
	if n < 0 {
		c.w.Error("ERR timeout is negative")
		return 0, false
	}
	if n > math.MaxInt64-time.Now().UnixMilli() {
		c.w.Error("ERR timeout is out of range")
		return 0, false
	}
	// Clamp to the longest time.Duration, about 292 years.
	return time.Duration(min(n, math.MaxInt64/int64(time.Millisecond))) * time.Millisecond, true
}

func buildXRead(c *conn, a [][]byte) (operation, bool) {
	r, ok := c.parseRead(a, "xread", "$")
	if !ok {
		return operation{}, false
	}
	positions := make([]engine.StreamPosition, len(r.keys))
	for i, key := range r.keys {
		p := &positions[i]
		p.Key = string(key)
		switch string(r.ids[i]) {
		case "$":
			p.New = true
		case "+":
			p.Tail = true
		case ">":
			return readIDError(r.keys[:i+1], nil, "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."), true
		default:
			if p.ID, ok = parseID(r.ids[i], 0, false); !ok {
				return readIDError(r.keys[:i+1], nil, errInvalidID), true
			}
		}
	}
	q := &engine.Query{Kind: engine.QueryStreamRead, Stream: &engine.StreamQuery{Streams: positions, Count: uint64(r.count), Total: r.total, Size: r.size}}
	return operation{query: q, block: r.block, format: formatRead}, true
}

// readIDError returns the operation for an XREAD whose last key has an invalid ID. It replies WRONGTYPE if any of the keys is not a stream,
// as Valkey does, and otherwise with the error text.
func readIDError(keys [][]byte, _ []byte, text string) operation {
	names := make([]string, len(keys))
	for i, k := range keys {
		names[i] = string(k)
	}
	return operation{
		query: &engine.Query{Kind: engine.QueryKeys, Stream: &engine.StreamQuery{Keys: names}}, block: noBlock,
		format: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
			if r.Code != errs.OK {
				w.Error(codeText(r.Code))
				return
			}
			for i := range a.Stream.Keys {
				if t := a.Stream.Keys[i].Type; t != engine.KeyNone && t != engine.KeyStream {
					w.Error(errWrongType)
					return
				}
			}
			w.Error(text)
		},
	}
}

// hasEntries reports whether a read returned any entries.
func hasEntries(reads []engine.StreamRead) bool {
	for i := range reads {
		if len(reads[i].Entries) > 0 {
			return true
		}
	}
	return false
}

// formatRead writes the reply to XREAD.
func formatRead(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
	if r.Code != errs.OK {
		w.Error(codeText(r.Code))
		return
	}
	writeReads(w, a.Stream.Reads, false, nil)
}

// writeReads writes the reply to XREAD or XREADGROUP. Streams without entries are omitted unless empty is set. For XREADGROUP CLAIM, claims
// lists the requested streams; entries of those read with the ID ">" also get their idle time and delivery count.
func writeReads(w *resp.Buffer, reads []engine.StreamRead, empty bool, claims []engine.StreamPosition) {
	n := 0
	for i := range reads {
		if empty || len(reads[i].Entries) > 0 {
			n++
		}
	}
	if n == 0 {
		w.NullArray()
		return
	}
	if w.V3 {
		w.Map(n)
	} else {
		w.Array(n)
	}
	for i := range reads {
		read := &reads[i]
		if !empty && len(read.Entries) == 0 {
			continue
		}
		if !w.V3 {
			w.Array(2)
		}
		w.String(plainKey(read.Key))
		for len(claims) > 0 && claims[0].Key != read.Key {
			claims = claims[1:]
		}
		claim := len(claims) > 0 && claims[0].New
		claims = claims[min(1, len(claims)):]
		writeEntries(w, read.Entries, claim)
	}
}

func buildXReadGroup(c *conn, a [][]byte) (operation, bool) {
	r, ok := c.parseRead(a, "xreadgroup", ">")
	if !ok {
		return operation{}, false
	}
	cmd := &engine.StreamReadGroup{Group: string(r.group), Consumer: string(r.consumer), Count: uint64(r.count), Total: r.total, Size: r.size, NoAck: r.noAck,
		Claim: r.hasClaim, ClaimIdle: r.claim, Streams: make([]engine.StreamPosition, len(r.keys))}
	onlyNew, someNew := true, false
	for i, key := range r.keys {
		p := &cmd.Streams[i]
		p.Key = string(key)
		text := ""
		switch string(r.ids[i]) {
		case ">":
			p.New = true
		case "$":
			text = "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
		case "+":
			text = "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The + ID would just return an empty result set."
		default:
			if p.ID, ok = parseID(r.ids[i], 0, false); !ok {
				text = errInvalidID
			}
			// In XREADGROUP, the greatest stream ID means the same as ">".
			p.New = p.ID == engine.StreamIDMax
		}
		if text != "" {
			return c.readGroupIDError(r.keys[:i+1], cmd.Group, text), true
		}
		onlyNew, someNew = onlyNew && p.New, someNew || p.New
	}
	cmd.Claim = cmd.Claim && someNew // CLAIM does not apply to history reads
	size := len(cmd.Group) + len(cmd.Consumer) + 24
	for i := range cmd.Streams {
		size += len(cmd.Streams[i].Key) + 24
	}
	if len(cmd.Streams) > engine.ParkStreamsMax && onlyNew && r.block >= 0 {
		return c.fail("ERR a blocking read may name at most " + itoa(engine.ParkStreamsMax) + " streams")
	}
	op := operation{command: cmd, size: size, format: formatReadGroup(cmd), block: noBlock}
	if onlyNew && r.block >= 0 {
		op.block, op.group = r.block, cmd
	}
	op.polls = onlyNew && !cmd.Claim
	return op, true
}

// readGroupIDError returns the operation for an XREADGROUP whose last key has an invalid ID. It replies NOGROUP if one of the keys or its
// group is missing, as Valkey does, and otherwise with the error text.
func (c *conn) readGroupIDError(keys [][]byte, group, text string) operation {
	for _, k := range keys[:len(keys)-1] {
		a, err := c.read(&engine.Query{Kind: engine.QueryStreamGroups, Topic: string(k), Stream: &engine.StreamQuery{}})
		found := false
		if err == nil {
			for i := range a.Stream.Info.Groups {
				found = found || a.Stream.Info.Groups[i].Name == group
			}
		}
		if !found {
			keys = [][]byte{k}
			break
		}
	}
	key := string(keys[len(keys)-1])
	return unlessMissing(key, group, text, func(w *resp.Buffer, _ bool) {
		w.Error(errNoGroup(key, group) + " in XREADGROUP with GROUP option")
	})
}

func formatReadGroup(cmd *engine.StreamReadGroup) formatFunc {
	return func(w *resp.Buffer, r *engine.Result, _ *engine.Answer) {
		switch r.Code {
		case errs.OK:
			if r.Stream == nil {
				w.NullArray()
				return
			}
			var claims []engine.StreamPosition
			if cmd.Claim {
				claims = cmd.Streams
			}
			writeReads(w, r.Stream.Reads, true, claims)
		case errs.TopicNotFound, errs.GroupNotFound:
			w.Error(errNoGroup(missingKey(r, cmd), cmd.Group) + " in XREADGROUP with GROUP option")
		default:
			w.Error(codeText(r.Code))
		}
	}
}

// missingKey returns the key to name in XREADGROUP's NOGROUP error. r.Count is the index of the stream or group that was not found.
func missingKey(r *engine.Result, cmd *engine.StreamReadGroup) string {
	return cmd.Streams[min(max(int(r.Count), 0), len(cmd.Streams)-1)].Key
}
