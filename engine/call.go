package engine

import (
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
)

// CmdCall is the one kind for all writes of the command table in internal/kv.
const CmdCall Kind = 82

// QueryCall runs a read of the command table. Query.Stream.Keys is its argument vector, as in Call, and Answer.Stream.Value is its
// encoded reply.
const QueryCall QueryKind = 78

// Call runs a write of the command table. Result.Stream.Value is its encoded reply. A command that the feature level does not have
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
	return appendFields(append(b, byte(CmdCall), commandVersion, c.DB), c.Args)
}

func decodeCall(r *reader) Command {
	c := &Call{DB: r.Byte(), Args: make([][]byte, r.Count(1))}
	for i := range c.Args {
		c.Args[i] = r.Bytes()
	}
	if len(c.Args) == 0 || c.DB >= kv.Databases {
		r.Fail()
	}
	return c
}

// inspectCall checks what decodeCall does, without allocating.
func inspectCall(r reader) (CommandInfo, error) {
	db, n := r.Byte(), r.Count(1)
	for range n {
		r.Bytes()
	}
	if n == 0 || db >= kv.Databases {
		r.Fail()
	}
	return CommandInfo{}, r.Err()
}

// callStores reports whether an encoded Call is a command that adds data.
func callStores(body []byte) bool {
	r := newReader(body)
	r.Byte()
	r.Count(1)
	cmd := kv.Lookup(r.Bytes())
	return cmd != nil && cmd.Stores()
}

// callable looks up the command that args name. An unknown name gets the same error as a command of a higher feature level, so that
// releases with different command tables produce the same result.
func callable(level uint32, args [][]byte, write bool) (*kv.Command, error) {
	if len(args) == 0 {
		return nil, errs.Of(errs.BadRequest)
	}
	switch cmd := kv.Lookup(args[0]); {
	case cmd == nil || cmd.MinLevel() > level:
		return nil, errs.Of(errs.Unsupported)
	case !cmd.Accepts(len(args)) || write != cmd.Writes():
		return nil, errs.Of(errs.BadRequest)
	default:
		return cmd, nil
	}
}

func applyCall(sh *shardState, c *Call, res *Result) error {
	return refuseWith(res, keyWriter(sh).call(c, res))
}

func (k keyAccess) call(c *Call, res *Result) error {
	cmd, err := callable(k.Level, c.Args, true)
	if err == nil && (cmd.Stores() || cmd.Name == "move") { // MOVE copies a large key
		err = k.admit()
	}
	if err != nil {
		return err
	}
	k.DB = int(c.DB)
	room := k.room()
	if room.given {
		k.Room = int(max(room.left, smallReply))
	}
	reply, err := k.Run(cmd, c.Args)
	if err != nil {
		return err
	}
	res.Stream = &StreamResult{Value: encodeReply(&reply)}
	if n := len(res.Stream.Value); n > smallReply {
		room.take(uint64(n), true)
	}
	return nil
}

// replyBytes bounds a reply that is made under the engine's lock. It holds the longest string of feature level 3.
const replyBytes = kv.StringBytesMax + 64<<10

// smallReply is the size up to which a reply does not count against its transaction's reply budget.
const smallReply = 32

func (k keyAccess) answerCall(words []string, out *StreamAnswer) error {
	args := make([][]byte, len(words))
	for i, word := range words {
		args[i] = []byte(word)
	}
	cmd, err := callable(k.Level, args, false)
	if err != nil {
		return err
	}
	reply, err := k.Run(cmd, args)
	if err != nil && errs.CodeOf(err) != errs.ReplyTooLarge {
		return err
	}
	if err != nil || reply.MaxSize() > k.Room {
		if k.Budget != nil {
			k.Budget.Exceeded = true
		}
		return errs.New(errs.ReplyTooLarge, "the reply would be larger than %d MiB: read less at a time", k.Room>>20)
	}
	out.Value = encodeReply(&reply)
	return nil
}

func encodeReply(v *kv.Value) []byte { return v.AppendTo(make([]byte, 0, v.MaxSize())) }
