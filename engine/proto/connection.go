package proto

// This file has what makes the commands of a connector take effect once. compat/connector/DESIGN.md has the protocol.

// CmdResume moves a connector's connection to the proposing node.
const CmdResume Kind = 92

// ConnectionID names a connection of a connector, together with its user.
type ConnectionID struct{ Hi, Lo uint64 }

func (id *ConnectionID) layout(f coder) coder { return f.fixed64(&id.Hi).fixed64(&id.Lo) }

// A Sender says which link of a connection a command has come through.
type Sender struct {
	Connection ConnectionID
	// Epoch rises with each move. The commands of an earlier one have no effect.
	Epoch uint64
	// Lowest is the number of the first command whose reply the connector lacks. Since is a log index that was applied
	// before that command was sent.
	Lowest, Since uint64
}

func (s *Sender) layout(f coder) coder {
	return s.Connection.layout(f).uvarint(&s.Epoch, &s.Lowest, &s.Since)
}

// A Span says which commands of a connection a result is for.
type Span struct {
	// Number is that of the first of Count consecutive commands.
	Number, Count uint64
	// Form says how the result becomes their replies, and Earlier has replies that needed no log entry. The engine
	// only stores both.
	Form    uint8
	Earlier []byte
}

func (s *Span) layout(f coder) coder {
	return f.uvarint(&s.Number, &s.Count).byte(&s.Form).view(&s.Earlier)
}

// A Tag accompanies a command of a connector through the log.
type Tag struct {
	Sender
	Span
	Mode TagMode
}

// TagMode says what a command does to the result that is kept under its number.
type TagMode uint8

const (
	// TagKeep replaces it with the command's own.
	TagKeep TagMode = iota
	// TagRecall returns it, and the command is not applied.
	TagRecall
	// TagUndo deletes it, for a command that takes the effect back.
	TagUndo
	// TagContinue makes it unknown, for a further step whose result is only a part of the reply.
	TagContinue
)

func (t *Tag) layout(f coder) coder {
	return t.Span.layout(t.Sender.layout(f)).enum((*uint8)(&t.Mode), uint8(TagKeep), uint8(TagContinue))
}

// tagHeadMax is the most bytes that a tag takes in an entry, apart from Span.Earlier.
const tagHeadMax = 1 + 16 + 5*10 + 2 + 10

// Size bounds the bytes that the tag adds to an entry. t may be nil.
func (t *Tag) Size() int {
	if t == nil {
		return 0
	}
	return tagHeadMax + len(t.Earlier)
}

// Recalls reports whether the mode is TagRecall. t may be nil.
func (t *Tag) Recalls() bool { return t != nil && t.Mode == TagRecall }

// AppendTo appends the tag's encoding.
func (t *Tag) AppendTo(b []byte) []byte { return t.layout(coder{b: b}).b }

// Tag reads what Tag.AppendTo wrote. Span.Earlier points into the input.
func (r *Reader) Tag() (t Tag) {
	*r = t.layout(decoder(*r)).reader()
	return t
}

// Resume fences the earlier epochs of a connection. Its result has a Resumed in Stream.Value, or the code
// errs.Conflict if a later epoch has begun.
type Resume struct {
	Sender
	// Next is the number of the first command that the connector has never sent.
	Next uint64
}

// Kind implements Command.
func (c *Resume) Kind() Kind { return CmdResume }

// AppendTo implements Command.
func (c *Resume) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Resume) layout(f coder) coder { return c.Sender.layout(f).uvarint(&c.Next) }

// Resumed says what has become of a connection's unanswered commands.
type Resumed struct {
	// KnownFrom is the number from which a command has had no effect, unless Kept has its result.
	KnownFrom uint64
	// Kept is in ascending order.
	Kept []Span
}

func (r *Resumed) layout(f coder) coder {
	return list(f.uvarint(&r.KnownFrom), &r.Kept, 4, (*Span).layout)
}

// AppendTo appends the encoding.
func (r *Resumed) AppendTo(b []byte) []byte { return r.layout(coder{b: b}).b }

// DecodeResumed decodes what Resumed.AppendTo wrote.
func DecodeResumed(b []byte) (r Resumed, err error) {
	if !r.layout(decoder(NewReader(b))).done() {
		return Resumed{}, ErrMalformed
	}
	return r, nil
}
