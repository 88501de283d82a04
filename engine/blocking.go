package engine

import (
	"slices"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
)

// CmdBlockingCall is the kind of a blocking pop outside a transaction.
const CmdBlockingCall Kind = 90

// BlockingCall is a Call of BLPOP or another blocking command. The engine never waits. If the command finds nothing, the result is
// Parked and is not recorded, so the leader can propose it again under the same number. From feature level 4, a WRONGTYPE error is
// also Parked if none of the keys has elements; it keeps its reply, and the leader decides whether the client gets it or keeps
// waiting.
type BlockingCall struct{ Call }

// Kind implements Command.
func (c *BlockingCall) Kind() Kind { return CmdBlockingCall }

// AppendTo implements Command.
func (c *BlockingCall) AppendTo(b []byte) []byte {
	at := len(b)
	b = c.Call.AppendTo(b)
	b[at] = byte(CmdBlockingCall)
	return b
}

func decodeBlockingCall(r *reader) Command { return &BlockingCall{*decodeCall(r).(*Call)} }

func applyBlockingCall(sh *shardState, c *BlockingCall, res *Result) error {
	if err := applyCall(sh, &c.Call, res); err != nil || res.Code != errs.OK {
		return err
	}
	switch reply := (kv.Value{Type: kv.Type(res.Stream.Value[0])}); {
	case reply.IsNull():
		res.Stream, res.Parked = nil, true
	case reply.Type == kv.TypeError && sh.level >= feature.Level4:
		res.Parked = onlyWrongTypes(sh.Keyspace, c)
	}
	return nil
}

// onlyWrongTypes reports whether some key of a pop holds another type, and none has elements for it.
func onlyWrongTypes(ks *keyspaceState, c *BlockingCall) (wrong bool) {
	row := kv.Lookup(c.Args[0])
	if row.Awaits == kv.KindNone {
		return false
	}
	names, _ := row.Wait(c.Args)
	for _, name := range names {
		kind := ks.stat(kv.Qualify(int(c.DB), name), ks.stamp.Cluster).Kind
		if kind == row.Awaits {
			return false
		}
		wrong = wrong || kind != kv.KindNone
	}
	return wrong
}

// PopKey is a list or a sorted set that blocking pops wait for.
type PopKey struct {
	// Name is the qualified name, as in Effects.Keys.
	Name   string
	Sorted bool
}

// PopKeys returns the distinct keys that an encoded BlockingCall waits for, or nil if it is not a blocking command of this release.
func PopKeys(cmd []byte) []PopKey {
	decoded, _ := DecodeCommand(cmd)
	c, ok := decoded.(*BlockingCall)
	if !ok {
		return nil
	}
	row := kv.Lookup(c.Args[0])
	if row == nil || row.Awaits == kv.KindNone || !row.Accepts(len(c.Args)) {
		return nil
	}
	names, _ := row.Wait(c.Args)
	slices.SortFunc(names, slices.Compare)
	var keys []PopKey
	for _, name := range slices.CompactFunc(names, slices.Equal) {
		keys = append(keys, PopKey{kv.Qualify(int(c.DB), name), row.Awaits == kv.KindZSet})
	}
	return keys
}

// Pushes calls visit for each LPUSH, RPUSH and ZADD in a command that has passed Inspect, with the most elements that it can add. It
// is a hint that lets blocked pops share the command's entry. Effects.Keys reports every change.
func Pushes(cmd []byte, visit func(key PopKey, elements int)) {
	r := newReader(cmd[2:])
	switch Kind(cmd[0]) {
	case CmdExec:
		r.execWatches()
		for range r.Count(2) {
			if it := r.execItem(); !it.read {
				Pushes(it.bytes, visit)
			}
		}
	case CmdCall:
		db, n := int(r.Byte()), r.Count(1)-2
		switch name, key := r.Bytes(), r.Bytes(); {
		case n < 1:
		case string(name) == "lpush", string(name) == "rpush":
			visit(PopKey{Name: kv.Qualify(db, key)}, n)
		case string(name) == "zadd":
			visit(PopKey{Name: kv.Qualify(db, key), Sorted: true}, n/2)
		}
	}
}

// poppable implements Engine.Poppable.
func poppable(sh *shardState, key PopKey, now int64) (int, error) {
	length := "llen"
	if key.Sorted {
		length = "zcard"
	}
	db, name := kv.Split(key.Name)
	var out StreamAnswer // not through Query, which may wait for a transaction
	_, err := readSmall(sh, &Query{Kind: QueryCall, DB: uint8(db), Now: now, Stream: &StreamQuery{Keys: []string{length, name}}}, &out)
	if errs.CodeOf(err) == errs.WrongType {
		return -1, nil
	}
	if err != nil {
		return 0, err
	}
	reply, err := kv.Decode(out.Value)
	if reply.Type == kv.TypeError {
		return -1, err
	}
	return int(reply.Int), err
}
