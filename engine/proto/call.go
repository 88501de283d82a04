package proto

import (
	"slices"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/limits"
)

// CmdBlockingCall is the kind of a blocking pop outside a transaction.
const CmdBlockingCall Kind = 90

// BlockingCall is a Call of BLPOP or another blocking command. The engine never waits. If the command finds nothing, the result has Parked
// set and is not recorded in the client session, so the leader can propose it again under the same sequence number. From feature level 4, a
// WRONGTYPE error is also Parked if none of the keys has elements; it keeps its reply, and the leader decides whether the client gets it or
// keeps waiting.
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

func decodeBlockingCall(r *Reader) Command { return &BlockingCall{*decodeCall(r).(*Call)} }

// PopKey is a list or a sorted set that blocking pops wait for.
type PopKey struct {
	// Name is the key's name including its database, as in Effects.Keys.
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
	args := kv.WithoutHold(c.Args)
	row := kv.Lookup(args[0])
	if row == nil || row.Awaits == kv.KindNone || !row.Accepts(len(args)) {
		return nil
	}
	names, _ := row.Wait(args)
	slices.SortFunc(names, slices.Compare)
	var keys []PopKey
	for _, name := range slices.CompactFunc(names, slices.Equal) {
		keys = append(keys, PopKey{kv.Qualify(int(c.DB), name), row.Awaits == kv.KindZSet})
	}
	return keys
}

// Pushes calls visit for each LPUSH, RPUSH and ZADD in an encoded command, with the most elements that it can add. The command must have
// passed Inspect. The leader uses this to propose blocked pops in the same log entry as the push. It is only a hint: Effects.Keys reports
// every change.
func Pushes(cmd []byte, visit func(key PopKey, elements int)) {
	r := NewReader(cmd[2:])
	switch Kind(cmd[0]) {
	case CmdExec:
		r.ExecWatches()
		for range r.Count(2) {
			if it := r.ExecItem(); !it.Read {
				Pushes(it.Bytes, visit)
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

// CmdCall is the command kind of all Valkey write commands that engine/kv implements.
const CmdCall Kind = 82

// Call runs a Valkey write command of engine/kv. Result.Stream.Value is its encoded reply. A command that the feature level does not have
// is refused with errs.Unsupported.
type Call struct {
	// DB is the selected database.
	DB uint8
	// Args begins with the command's name in lower case.
	Args [][]byte
}

// Kind implements Command.
func (c *Call) Kind() Kind { return CmdCall }

// AppendTo implements Command.
func (c *Call) AppendTo(b []byte) []byte {
	return AppendFields(append(b, byte(CmdCall), commandVersion, c.DB), c.Args)
}

func decodeCall(r *Reader) Command {
	c := &Call{DB: r.Byte(), Args: make([][]byte, r.Count(1))}
	for i := range c.Args {
		c.Args[i] = r.Bytes()
	}
	if len(c.Args) == 0 || c.DB >= kv.Databases {
		r.Fail()
	}
	return c
}

// inspectCall validates an encoded Call as decoding would, without allocating.
func inspectCall(r Reader) (CommandInfo, error) {
	db, n := r.Byte(), r.Count(1)
	var first [kv.HoldPopArguments + 1][]byte
	for i := range n {
		if arg := r.Bytes(); i < len(first) {
			first[i] = arg
		}
	}
	if n == 0 || db >= kv.Databases {
		r.Fail()
		return CommandInfo{}, r.Err()
	}
	cmd := kv.Lookup(kv.WithoutHold(first[:min(n, len(first))])[0])
	return CommandInfo{Pops: cmd != nil && cmd.Pops()}, r.Err()
}

// callStores reports whether an encoded Call is a command that adds data. A rename counts, as KeyRename does.
func callStores(body []byte) bool {
	r := NewReader(body)
	r.Byte()
	r.Count(1)
	cmd := kv.Lookup(r.Bytes())
	return cmd != nil && (cmd.Stores() || cmd.Name == "rename" || cmd.Name == "renamenx")
}

// CmdUploaded is the kind of a command that is too large for a log entry.
const CmdUploaded Kind = 91

// Uploaded applies a command that was sent as an upload without a topic, ends the upload and returns the command's result. The parts must
// be in earlier entries. The command is a Call, or an Exec that adds no stream entries, because their payloads must lie in the log entry
// itself. From feature level 4 the leader runs it in a Transaction, and it may also be a Script, another key command or any Exec.
type Uploaded struct {
	Upload uint64
	// Bytes is the length of the command.
	Bytes int64
}

// Kind implements Command.
func (c *Uploaded) Kind() Kind { return CmdUploaded }

// AppendTo implements Command.
func (c *Uploaded) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Uploaded) layout(f coder) coder {
	return unsigned(f.uvarint(&c.Upload), limits.TransactionBytesMax, &c.Bytes)
}

// Uploadable reports whether an encoded command may be sent as an upload (see Uploaded): a Call, or an Exec that adds no messages.
func Uploadable(cmd []byte) bool {
	kind, r, err := OpenCommand(cmd)
	if err != nil || kind != CmdExec {
		return kind == CmdCall
	}
	r.ExecWatches()
	for range r.Count(2) {
		if it := r.ExecItem(); !it.Read && len(it.Bytes) > 0 && (Kind(it.Bytes[0]) == CmdStreamAdd || Kind(it.Bytes[0]) == CmdPublish) {
			return false
		}
	}
	return true
}

// KeyTypes maps the kinds of engine/kv to the public ones.
var KeyTypes = [...]KeyType{kv.KindString: KeyString, kv.KindList: KeyList, kv.KindSet: KeySet, kv.KindZSet: KeySortedSet, kv.KindHash: KeyHash, kv.KindStream: KeyStream}

// ArgumentCount returns the length of a key command's list of arguments, if it has one.
func ArgumentCount(cmd []byte) uint64 {
	r := NewReader(cmd[2:])
	switch Kind(cmd[0]) {
	case CmdCall, CmdBlockingCall:
		r.Byte()
		return r.Uvarint()
	case CmdKeyDelete:
		return r.Uvarint()
	default:
		return 0
	}
}

// KeyCommand reports whether a command kind changes Valkey keys and is applied by package keys.
func KeyCommand(kind Kind) bool {
	switch kind {
	case CmdCall, CmdBlockingCall, CmdKeyDelete, CmdKeyRename, CmdKeyCopy, CmdKeyExpire, CmdStringSet, CmdStringGetDel, CmdFlush:
		return true
	default:
		return false
	}
}
