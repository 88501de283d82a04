package resp

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/codec"
)

// ProtocolError reports input after which the connection must be closed. Text is the error that Valkey sends before it closes.
type ProtocolError struct{ Text string }

// Error implements error.
func (e *ProtocolError) Error() string { return e.Text }

// ErrMemory is returned when a command does not fit in the memory budget. A caller that reads on skips that command.
var ErrMemory = errors.New("resp: no memory for the command")

// Limits bound one command. A field of zero means its default.
type Limits struct {
	// Args bounds the number of arguments, the command's name included (default 1048576).
	Args int
	// Bulk bounds the bytes of one argument (default 32 MiB).
	Bulk int
	// Command bounds the bytes of one command on the wire (default 64 MiB).
	Command int
	// Unauthenticated selects Valkey's error texts for unauthenticated clients when a limit is exceeded.
	Unauthenticated bool
}

// The defaults of Limits, the bounds before authentication, and the longest line.
const (
	ArgsMax    = 1 << 20
	BulkMax    = 32 << 20
	CommandMax = 64 << 20

	UnauthenticatedArgsMax = 10
	UnauthenticatedBulkMax = 16 << 10

	lineMax = 64 << 10
)

// BeforeAuthentication are the limits of a client that has not authenticated.
var BeforeAuthentication = Limits{Args: UnauthenticatedArgsMax, Bulk: UnauthenticatedBulkMax, Command: 1 << 20, Unauthenticated: true}

const (
	bufferMin = 2 << 10
	// bufferIdle is the largest buffer an idle connection keeps.
	bufferIdle = 64 << 10
	// A buffer above bufferLarge is given up after its command. It is filled in steps of half of
	// bufferIdle, so that little other input follows the command in it.
	bufferLarge = 1 << 20
	// quietMax is the number of consecutive small reads after which the buffer shrinks.
	quietMax = 64
	// argsIdle is the largest argument slice that an idle connection keeps.
	argsIdle = 1 << 10
)

// Reader reads commands. It is used by one goroutine.
type Reader struct {
	src io.Reader
	// reserve asks for n more bytes of memory (n may be negative) and reports whether they may be used.
	reserve func(n int) bool

	limits Limits

	buf []byte
	// buf[start:end] is buffered input that has not been returned yet. A command begins at start, and its first pos bytes have been parsed.
	start, end, pos int
	// last is the length of the command that was handed out last.
	last int
	// quiet counts consecutive small reads. full is set if the last read filled the buffer.
	quiet int
	full  bool
	// missing is the number of arguments still to come, or -1 before the array header is parsed.
	missing int
	// bulk is the length of the argument that is being read, -1 before it is known.
	bulk int
	// spans are the positions of the arguments parsed so far, relative to the start of the command.
	spans []span
	args  [][]byte
	// listed is the number of bytes reserved in the memory budget for the slices spans and args.
	listed int
	// skipping is set from ErrMemory until the end of the command.
	skipping bool
}

type span struct{ from, to uint32 }

// argBytes is the memory overhead of an argument: its span and its slice header in args.
const argBytes = 8 + 24

// NewReader returns a Reader of src. reserve may be nil.
func NewReader(src io.Reader, reserve func(n int) bool) *Reader {
	if reserve == nil {
		reserve = func(int) bool { return true }
	}
	r := &Reader{src: src, reserve: reserve, missing: -1, bulk: -1}
	r.SetLimits(Limits{})
	return r
}

// SetLimits changes the limits of the commands that follow.
func (r *Reader) SetLimits(l Limits) {
	l.Args, l.Bulk, l.Command = cmp.Or(l.Args, ArgsMax), cmp.Or(l.Bulk, BulkMax), cmp.Or(l.Command, CommandMax)
	r.limits = l
}

// Buffered returns the number of bytes that were read and belong to no command that Next has returned.
func (r *Reader) Buffered() int { return r.end - r.start }

// Raw returns the wire bytes of the command that Next or Buffer returned last. They are valid until the next read. The capacity extends to
// the end of the buffer, so a caller can reslice to include the commands that follow.
func (r *Reader) Raw() []byte { return r.buf[r.start-r.last : r.start] }

// Next returns the next command, reading as much as needed. The arguments are valid until the next call. It skips empty lines and empty
// arrays. The error is ErrMemory, a *ProtocolError or the source's; it is io.EOF only between commands.
func (r *Reader) Next() ([][]byte, error) {
	for {
		args, err := r.Buffer()
		if args != nil || err != nil {
			return args, err
		}
		if err := r.Fill(); err != nil {
			if errors.Is(err, io.EOF) && r.end > r.start {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
	}
}

// Buffer is Next without reading: it returns nil, nil when what was read holds no whole command.
func (r *Reader) Buffer() ([][]byte, error) {
	for {
		args, done, err := r.parse()
		if err != nil || !done {
			return nil, err
		}
		if len(args) > 0 {
			return args, nil
		}
	}
}

// Fill reads from the source once, into the buffer.
func (r *Reader) Fill() error {
	if err := r.room(); err != nil {
		return err
	}
	free := r.buf[r.end:]
	if len(r.buf) > bufferLarge {
		free = free[:min(len(free), bufferIdle/2)]
	}
	n, err := r.src.Read(free)
	r.end += n
	r.full = r.end == len(r.buf)
	if r.end > len(r.buf)/8 {
		r.quiet = 0
	} else {
		r.quiet++
	}
	if n > 0 {
		return nil
	}
	if err == nil {
		err = io.ErrNoProgress
	}
	return err
}

// room ensures that the buffer has free space for the next read. The buffer at most doubles, so memory is proportional to the data
// received. It also grows, up to bufferIdle, when a read has filled it, so that a pipeline takes few reads.
func (r *Reader) room() error {
	if r.start == r.end {
		r.start, r.end = 0, 0
		if cap(r.buf) > bufferIdle || cap(r.buf) > bufferMin && r.quiet >= quietMax {
			r.reserve(-cap(r.buf))
			r.buf, r.quiet = nil, 0
			clear(r.args) // they point into the buffer
		}
		if max(cap(r.spans), cap(r.args)) > argsIdle {
			r.reserve(-r.listed)
			r.spans, r.args, r.listed = nil, nil, 0
		}
	}
	if r.start > 0 && len(r.buf) > bufferLarge {
		r.shrink()
	}
	if r.full && len(r.buf) < bufferIdle && r.grow() {
		return nil
	}
	if r.end < len(r.buf) && (r.start == 0 || len(r.buf)-r.end >= len(r.buf)/4) {
		return nil
	}
	if r.start > 0 && r.end-r.start <= len(r.buf)/2 {
		copy(r.buf, r.buf[r.start:r.end])
		r.end -= r.start
		r.start = 0
		return nil
	}
	if !r.grow() {
		r.skipping = r.missing > 0
		return ErrMemory
	}
	return nil
}

// shrink gives up the memory of a large command that has been handed out, although more input follows.
func (r *Reader) shrink() {
	rest := r.buf[r.start:r.end]
	buf := codec.Append(make([]byte, 0, max(len(rest), bufferIdle)), rest)
	r.spans, r.args = slices.Clone(r.spans), nil
	if r.missing < 0 {
		r.spans = nil
	}
	held, listed := cap(r.buf)+r.listed, min(r.listed, len(r.spans)*argBytes)
	r.start, r.end, r.buf, r.listed, r.full = 0, len(buf), buf[:cap(buf)], listed, false
	r.reserve(cap(buf) + listed - held)
}

// grow doubles the buffer, if there is memory for that.
func (r *Reader) grow() bool {
	size := max(2*len(r.buf), bufferMin)
	if end := r.pos + r.bulk + bufferIdle; r.bulk > bufferLarge && end > len(r.buf) {
		size = min(size, max(end, len(r.buf)+len(r.buf)/4)) // a large argument is usually the last
	}
	if !r.reserve(size - cap(r.buf)) {
		return false
	}
	kept := codec.Append(make([]byte, 0, size), r.buf[r.start:r.end])
	r.start, r.end, r.buf, r.full = 0, len(kept), kept[:size], false
	return true
}

// Release returns the buffer's memory to the budget. The Reader must not be used afterwards.
func (r *Reader) Release() {
	r.reserve(-cap(r.buf) - r.listed)
	r.buf, r.start, r.end, r.listed = nil, 0, 0, 0
}

// parse continues parsing the command at start. When it is complete, parse sets done and returns its arguments, which an empty command does
// not have.
func (r *Reader) parse() (args [][]byte, done bool, err error) {
	in := r.buf[r.start:r.end]
	if r.missing < 0 {
		if len(in) == 0 {
			return nil, false, nil
		}
		if in[0] != '*' {
			return r.inline(in)
		}
		n, rest, err := r.number(in, 1, "multibulk length", "mbulk count string")
		if err != nil || rest == 0 {
			return nil, false, err
		}
		if n > int64(r.limits.Args) {
			if r.limits.Unauthenticated {
				return nil, false, &ProtocolError{"Protocol error: unauthenticated multibulk length"}
			}
			return nil, false, &ProtocolError{"Protocol error: invalid multibulk length"}
		}
		if n <= 0 {
			r.start += rest
			return nil, true, nil
		}
		r.missing, r.pos, r.spans = int(n), rest, r.spans[:0]
	}
	if r.skipping {
		r.start, in, r.pos = r.start+r.pos, in[r.pos:], 0
	}
	for r.missing > 0 {
		if r.bulk < 0 {
			if r.pos == len(in) {
				return nil, false, nil
			}
			if c := in[r.pos]; c != '$' {
				return nil, false, &ProtocolError{fmt.Sprintf("Protocol error: expected '$', got '%c'", printable(c))}
			}
			n, rest, err := r.number(in, r.pos+1, "bulk length", "bulk count string")
			if err != nil || rest == 0 {
				return nil, false, err
			}
			if n < 0 || n > int64(r.limits.Bulk) {
				if n > 0 && r.limits.Unauthenticated {
					return nil, false, &ProtocolError{"Protocol error: unauthenticated bulk length"}
				}
				return nil, false, &ProtocolError{"Protocol error: invalid bulk length"}
			}
			if int64(rest)+n > int64(r.limits.Command) {
				return nil, false, &ProtocolError{"Protocol error: the command is too large"}
			}
			r.bulk, r.pos = int(n), rest
		}
		if r.skipping {
			n := min(r.bulk, len(in)-r.pos)
			r.start, in = r.start+r.pos+n, in[r.pos+n:]
			r.pos, r.bulk, r.spans = 0, r.bulk-n, r.spans[:0]
		}
		after := r.pos + r.bulk
		if len(in) < after+2 {
			return nil, false, nil
		}
		if in[after] != '\r' || in[after+1] != '\n' {
			return nil, false, &ProtocolError{"Protocol error: invalid bulk length"}
		}
		if n := len(r.spans); n == cap(r.spans) && n >= argsIdle {
			if !r.reserve(n * argBytes) {
				r.skipping = true
				return nil, false, ErrMemory
			}
			r.listed += n * argBytes
			r.spans = slices.Grow(r.spans, n)
		}
		r.spans = append(r.spans, span{uint32(r.pos), uint32(after)})
		r.pos, r.bulk = after+2, -1
		r.missing--
	}
	if r.skipping {
		r.spans, r.skipping = r.spans[:0], false
	}
	if cap(r.args) < len(r.spans) {
		r.args = make([][]byte, max(len(r.spans), 16))
	}
	args = r.args[:len(r.spans)]
	for i, s := range r.spans {
		args[i] = in[s.from:s.to:s.to]
	}
	r.start += r.pos
	r.missing, r.pos, r.last = -1, 0, r.pos
	return args, true, nil
}

// number parses the line at in[from:] as a decimal number. rest is the offset of the next line, or 0 if this one is incomplete. invalid and
// long complete the error texts for a malformed number and for an overlong line.
func (r *Reader) number(in []byte, from int, invalid, long string) (n int64, rest int, err error) {
	cr := bytes.IndexByte(in[from:], '\r')
	if cr < 0 {
		if len(in)-from > lineMax {
			return 0, 0, &ProtocolError{"Protocol error: too big " + long}
		}
		return 0, 0, nil
	}
	if from+cr+1 >= len(in) {
		return 0, 0, nil
	}
	n, ok := ParseInt(in[from : from+cr])
	if !ok || in[from+cr+1] != '\n' {
		return 0, 0, &ProtocolError{"Protocol error: invalid " + invalid}
	}
	return n, from + cr + 2, nil
}

// inline reads a command that is a line of words.
func (r *Reader) inline(in []byte) (args [][]byte, done bool, err error) {
	line, _, ok := bytes.Cut(in[r.pos:], []byte{'\n'})
	if !ok {
		if len(in) > lineMax {
			return nil, false, &ProtocolError{"Protocol error: too big inline request"}
		}
		r.pos = len(in)
		return nil, false, nil
	}
	length := r.pos + len(line)
	if length > lineMax {
		return nil, false, &ProtocolError{"Protocol error: too big inline request"}
	}
	line = in[:length]
	// Valkey reads the line as a C string.
	line, _, _ = bytes.Cut(line, []byte{0})
	r.start += length + 1
	r.pos, r.last = 0, length+1
	args, ok = splitWords(r.args[:0], bytes.TrimSuffix(line, []byte{'\r'}))
	if !ok {
		return nil, false, &ProtocolError{"Protocol error: unbalanced quotes in request"}
	}
	r.args = args[:cap(args)]
	return args, true, nil
}

// ParseInt reads a decimal integer as Valkey does: no leading zeros, blanks or plus sign.
func ParseInt(b []byte) (int64, bool) {
	if len(b) == 0 || len(b) > 20 {
		return 0, false
	}
	neg := b[0] == '-'
	d := b
	if neg {
		d = b[1:]
		if len(d) == 0 {
			return 0, false
		}
	}
	if d[0] == '0' {
		return 0, len(d) == 1 && !neg
	}
	var u uint64
	for _, c := range d {
		if c < '0' || c > '9' {
			return 0, false
		}
		if u > (1<<63)/10 {
			return 0, false
		}
		u = u*10 + uint64(c-'0')
	}
	switch {
	case neg && u <= 1<<63:
		return -int64(u), true
	case !neg && u < 1<<63:
		return int64(u), true
	}
	return 0, false
}

// splitWords splits an inline command as Valkey does: at white space, with backslash escapes in "…" and only \' in '…'. It returns false
// for a quote that is not closed, or is followed by anything but white space. Unquoted words alias line.
func splitWords(words [][]byte, line []byte) ([][]byte, bool) {
	i := 0
	for {
		for i < len(line) && isSpace(line[i]) {
			i++
		}
		if i == len(line) {
			return words, true
		}
		begin := i
		for i < len(line) && !isSpace(line[i]) && line[i] != '"' && line[i] != '\'' {
			i++
		}
		if i == len(line) || isSpace(line[i]) {
			words = append(words, line[begin:i:i])
			continue
		}
		word, next, ok := quotedWord(bytes.Clone(line[begin:i]), line, i)
		if !ok {
			return nil, false
		}
		words, i = append(words, word), next
	}
}

// quotedWord reads the rest of a word that has a quote at i.
func quotedWord(word, line []byte, i int) (_ []byte, next int, ok bool) {
	if word == nil {
		word = []byte{}
	}
	var quote byte
	for ; i < len(line); i++ {
		c := line[i]
		switch {
		case quote == 0 && isSpace(c):
			return word, i, true
		case quote == 0 && (c == '"' || c == '\''):
			quote = c
		case quote == 0:
			word = append(word, c)
		case quote == '"' && c == '\\' && i+3 < len(line) && line[i+1] == 'x' && isHex(line[i+2]) && isHex(line[i+3]):
			word, _ = hex.AppendDecode(word, line[i+2:i+4]) // cannot fail: both are hexadecimal digits
			i += 3
		case quote == '"' && c == '\\' && i+1 < len(line):
			i++
			c = line[i]
			if k := strings.IndexByte("nrtba", c); k >= 0 {
				c = "\n\r\t\b\a"[k]
			}
			word = append(word, c)
		case quote == '\'' && c == '\\' && i+1 < len(line) && line[i+1] == '\'':
			i++
			word = append(word, '\'')
		case c == quote:
			if i+1 < len(line) && !isSpace(line[i+1]) {
				return nil, 0, false
			}
			return word, i + 1, true
		default:
			word = append(word, c)
		}
	}
	return word, i, quote == 0
}

// isSpace is C's isspace.
func isSpace(c byte) bool { return c == ' ' || c >= '\t' && c <= '\r' }

func isHex(c byte) bool {
	return c >= '0' && c <= '9' || c >= 'a' && c <= 'f' || c >= 'A' && c <= 'F'
}

func printable(c byte) rune {
	if c < ' ' || c >= 0x7f {
		return ' '
	}
	return rune(c)
}
