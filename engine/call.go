package engine

import (
	"bytes"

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

// callStores reports whether the body of a Call names a command that adds data.
func callStores(body []byte) bool {
	r := newReader(body)
	r.Byte()
	r.Count(1)
	cmd := kv.Lookup(r.Bytes())
	return cmd != nil && cmd.Stores()
}

// callable returns the row that args name. An unknown name is refused like one of a higher level, so that releases with different
// tables agree on the result.
func (e *Engine) callable(args [][]byte, write bool) (*kv.Command, error) {
	if len(args) == 0 {
		return nil, errs.Of(errs.BadRequest)
	}
	switch cmd := kv.Lookup(args[0]); {
	case cmd == nil || cmd.MinLevel() > e.level:
		return nil, errs.Of(errs.Unsupported)
	case !cmd.Accepts(len(args)) || write != (cmd.Write != nil):
		return nil, errs.Of(errs.BadRequest)
	default:
		return cmd, nil
	}
}

func (e *Engine) applyCall(c *Call, res *Result) error {
	var reply kv.Value
	cmd, err := e.callable(c.Args, true)
	if err == nil {
		room, _ := e.answerRoom()
		reply, err = cmd.Write(&keyWriter{keyReader{e, e.stamp.Cluster}, room}, c.Args)
	}
	switch {
	case err == nil:
		res.Stream = &StreamResult{Value: encodeReply(&reply)}
	case errs.CodeOf(err) == errs.Internal:
		return err
	default:
		res.Code = errs.CodeOf(err)
	}
	return nil
}

func (e *Engine) answerCall(words []string, now int64, out *StreamAnswer) error {
	args := make([][]byte, len(words))
	for i, word := range words {
		args[i] = []byte(word)
	}
	cmd, err := e.callable(args, false)
	if err != nil {
		return err
	}
	reply, err := cmd.Read(&keyReader{e, now}, args)
	if err != nil {
		return err
	}
	if reply.MaxSize() > execBytes {
		return errs.New(errs.ReplyTooLarge, "the reply would be larger than %d MiB: read less at a time", execBytes>>20)
	}
	out.Value = encodeReply(&reply)
	return nil
}

func encodeReply(v *kv.Value) []byte { return v.AppendTo(make([]byte, 0, v.MaxSize())) }

// keyReader implements kv.Reader at a cluster time.
type keyReader struct {
	e   *Engine
	now int64
}

func (k *keyReader) Now() int64 { return k.e.wallAt(k.now) }

func (k *keyReader) Exists(key []byte) bool {
	return k.e.stringAt(string(key), k.now) != nil || k.e.topicAt(string(key), k.now) != nil
}

func (k *keyReader) String(key []byte) ([]byte, bool, error) {
	if s := k.e.stringAt(string(key), k.now); s != nil {
		return s.value, true, nil
	}
	if k.Exists(key) {
		return nil, false, errs.Of(errs.WrongType)
	}
	return nil, false, nil
}

// keyWriter implements kv.DB for the entry that is being applied.
type keyWriter struct {
	keyReader
	room *answerRoom
}

func (k *keyWriter) Reserve(n int) error {
	if !k.room.take(uint64(n), !k.room.given) {
		return errs.Of(errs.ReplyTooLarge)
	}
	return nil
}

func (k *keyWriter) SetString(key, value []byte, ttl int64) error {
	var res Result
	k.e.applyStringSet(&StringSet{Key: string(key), Value: bytes.Clone(value), By: Deadline{Set: ttl > 0, Ms: ttl}, KeepTTL: ttl == kv.KeepTTL}, &res)
	if res.Code != errs.OK {
		return errs.Of(res.Code)
	}
	return nil
}
