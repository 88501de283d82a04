package streamcmd

import (
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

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

// parseRead parses the arguments of XREAD or XREADGROUP, and returns the error text, if any. newID is the command's special ID for new entries.
func parseRead(a [][]byte, name, newID string) (r readArgs, text string) {
	r.block = operation.NoBlock
	isGroup := name == "xreadgroup"
	var ok bool
	for i := 1; i < len(a); i++ {
		more := len(a) - 1 - i
		switch opt := a[i]; {
		case more > 0 && command.Is(opt, "block"):
			i++
			r.block, text = parseBlock(a[i])
			if text != "" {
				return r, text
			}
		case more > 0 && command.Is(opt, "count"):
			i++
			if r.count, ok = resp.ParseInt(a[i]); !ok {
				return r, argv.ErrNotInteger
			}
			r.count = max(r.count, 0)
		case more > 0 && (command.Is(opt, "maxcount") || command.Is(opt, "maxsize")):
			i++
			n, ok := resp.ParseInt(a[i])
			if !ok || n < 1 {
				return r, "ERR " + strings.ToUpper(string(opt)) + " must be a positive integer"
			}
			if command.Is(opt, "maxcount") {
				r.total = uint64(n)
			} else {
				r.size = uint64(n)
			}
		case more > 0 && command.Is(opt, "streams"):
			rest := a[i+1:]
			if len(rest)%2 != 0 {
				return r, "ERR Unbalanced '" + name + "' list of streams: for each stream key an ID or '" + newID + "' must be specified."
			}
			r.keys, r.ids = rest[:len(rest)/2], rest[len(rest)/2:]
			i = len(a)
		case more >= 2 && command.Is(opt, "group"):
			if !isGroup {
				return r, errOnlyReadGroup("GROUP")
			}
			r.hasGroup, r.group, r.consumer = true, a[i+1], a[i+2]
			i += 2
		case command.Is(opt, "noack"):
			if !isGroup {
				return r, errOnlyReadGroup("NOACK")
			}
			r.noAck = true
		case more > 0 && command.Is(opt, "claim"):
			if !isGroup {
				return r, errOnlyReadGroup("CLAIM")
			}
			i++
			r.hasClaim = true
			if r.claim, ok = resp.ParseInt(a[i]); !ok {
				return r, "ERR min-idle-time is not an integer or out of range"
			}
			if r.claim < 0 {
				return r, "ERR min-idle-time must be a positive integer"
			}
		default:
			return r, argv.ErrSyntax
		}
	}
	switch {
	case r.keys == nil:
		return r, argv.ErrSyntax
	case isGroup && !r.hasGroup:
		return r, "ERR Missing GROUP option for XREADGROUP"
	}
	return r, ""
}

func errOnlyReadGroup(option string) string {
	return "ERR The " + option + " option is only supported by XREADGROUP. You called XREAD instead."
}

// parseBlock parses the milliseconds of the BLOCK option. It returns the error text, if any.
func parseBlock(b []byte) (time.Duration, string) {
	n, text := argv.Timeout(b)
	if n > math.MaxInt64-time.Now().UnixMilli() {
		return 0, "ERR timeout is out of range"
	}
	// Clamp to the longest time.Duration, about 292 years.
	return time.Duration(min(n, math.MaxInt64/int64(time.Millisecond))) * time.Millisecond, text
}

func buildXRead(_ *Parser, a [][]byte) (operation.Op, error) {
	r, text := parseRead(a, "xread", "$")
	if text != "" {
		return fail(text)
	}
	positions := make([]proto.StreamPosition, len(r.keys))
	for i, key := range r.keys {
		p := &positions[i]
		p.Key = string(key)
		switch string(r.ids[i]) {
		case "$":
			p.New = true
		case "+":
			p.Tail = true
		case ">":
			return readIDError(r.keys[:i+1], "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."), nil
		default:
			var ok bool
			if p.ID, ok = parseID(r.ids[i], 0, false); !ok {
				return readIDError(r.keys[:i+1], errInvalidID), nil
			}
		}
	}
	q := query.StreamRead{Streams: positions, Count: uint64(r.count), Total: r.total, Size: r.size}
	return operation.Op{Query: new(q.Pack()), Block: r.block, Format: formatRead}, nil
}

// readIDError returns the operation for an XREAD whose last key has an invalid ID. It replies WRONGTYPE if any of the keys is not a stream,
// as Valkey does, and otherwise with the error text.
func readIDError(keys [][]byte, text string) operation.Op {
	return operation.KeysQuery(argv.Strings(keys), func(w *resp.Buffer, keys []proto.KeyInfo) {
		if slices.ContainsFunc(keys, isOtherType) {
			w.Error(render.ErrWrongType)
		} else {
			w.Error(text)
		}
	})
}

// HasEntries reports whether any of the reads has found an entry.
func HasEntries(reads []proto.StreamRead) bool {
	return slices.ContainsFunc(reads, func(r proto.StreamRead) bool { return len(r.Entries) > 0 })
}

func formatRead(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
	if render.Failed(w, r) {
		return
	}
	reads, _ := query.StreamRead{}.UnpackAnswer(*a)
	if !lostParts(w, reads...) {
		writeReads(w, reads, false, nil)
	}
}

// writeReads writes the reply to XREAD or XREADGROUP. Streams without entries are omitted unless empty is set. For XREADGROUP CLAIM, claims
// lists the requested streams; entries of those read with the ID ">" also get their idle time and delivery count.
func writeReads(w *resp.Buffer, reads []proto.StreamRead, empty bool, claims []proto.StreamPosition) {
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
		w.String(argv.PlainKey(read.Key))
		for len(claims) > 0 && claims[0].Key != read.Key {
			claims = claims[1:]
		}
		claim := len(claims) > 0 && claims[0].New
		claims = claims[min(1, len(claims)):]
		writeEntries(w, read.Entries, claim)
	}
}

func buildXReadGroup(parser *Parser, a [][]byte) (operation.Op, error) {
	r, text := parseRead(a, "xreadgroup", ">")
	if text != "" {
		return fail(text)
	}
	cmd := &proto.StreamReadGroup{Group: string(r.group), Consumer: string(r.consumer), Count: uint64(r.count), Total: r.total, Size: r.size, NoAck: r.noAck,
		Claim: r.hasClaim, ClaimIdle: r.claim, Streams: make([]proto.StreamPosition, len(r.keys))}
	onlyNew, someNew := true, false
	for i, key := range r.keys {
		p := &cmd.Streams[i]
		p.Key = string(key)
		switch string(r.ids[i]) {
		case ">":
			p.New = true
		case "$":
			text = "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
		case "+":
			text = "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The + ID would just return an empty result set."
		default:
			var ok bool
			if p.ID, ok = parseID(r.ids[i], 0, false); !ok {
				text = errInvalidID
			}
			// In XREADGROUP, the greatest stream ID means the same as ">".
			p.New = p.ID == proto.StreamIDMax
		}
		if text != "" {
			return parser.readGroupIDError(r.keys[:i+1], cmd.Group, text), nil
		}
		onlyNew, someNew = onlyNew && p.New, someNew || p.New
	}
	cmd.Claim = cmd.Claim && someNew // CLAIM does not apply to history reads
	size := len(cmd.Group) + len(cmd.Consumer) + 24
	for i := range cmd.Streams {
		size += len(cmd.Streams[i].Key) + 24
	}
	if len(cmd.Streams) > proto.ParkStreamsMax && onlyNew && r.block >= 0 {
		return fail("ERR a blocking read may name at most " + strconv.Itoa(proto.ParkStreamsMax) + " streams")
	}
	op := operation.Op{Command: cmd, Size: size, Format: formatReadGroup(cmd), Block: operation.NoBlock}
	if onlyNew && r.block >= 0 {
		op.Block, op.Group = r.block, cmd
	}
	op.Polls = onlyNew && !cmd.Claim
	// One entry always fits. With NOACK, the leader may acknowledge the entries in a second step.
	op.Paged = cmd.NoAck || cmd.Size == 0 && cmd.Total != 1 && (cmd.Count != 1 || len(cmd.Streams) > 1)
	return op, nil
}

// readGroupIDError returns the operation for an XREADGROUP whose last key has an invalid ID. It replies NOGROUP if one of the keys or its
// group is missing, as Valkey does, and otherwise with the error text.
func (parser *Parser) readGroupIDError(keys [][]byte, group, text string) operation.Op {
	for _, k := range keys[:len(keys)-1] {
		groups, err := query.With(parser.Query, query.StreamGroups{Key: string(k)})
		if err != nil || !hasGroup(groups, group) {
			keys = [][]byte{k}
			break
		}
	}
	key := string(keys[len(keys)-1])
	return unlessMissing(key, group, text, func(w *resp.Buffer, _ bool) {
		w.Error(errNoGroup(key, group) + " in XREADGROUP with GROUP option")
	})
}

func formatReadGroup(cmd *proto.StreamReadGroup) render.Func {
	return func(w *resp.Buffer, r *proto.Result, _ *proto.Answer) {
		switch r.Code {
		case errs.OK:
			if r.Stream == nil {
				w.NullArray()
				return
			}
			if DeliveryCut(cmd, r) && !slices.ContainsFunc(cmd.Streams, func(p proto.StreamPosition) bool { return p.New }) {
				w.Error(errDeliveryTooLarge)
				return
			}
			var claims []proto.StreamPosition
			if cmd.Claim {
				claims = cmd.Streams
			}
			writeReads(w, r.Stream.Reads, true, claims)
		case errs.TopicNotFound, errs.GroupNotFound:
			w.Error(errNoGroup(missingKey(r, cmd), cmd.Group) + " in XREADGROUP with GROUP option")
		default:
			w.Error(render.CodeText(r.Code))
		}
	}
}

// missingKey returns the key to name in XREADGROUP's NOGROUP error. r.Count is the index of the stream or group that was not found.
func missingKey(r *proto.Result, cmd *proto.StreamReadGroup) string {
	return cmd.Streams[min(max(int(r.Count), 0), len(cmd.Streams)-1)].Key
}
