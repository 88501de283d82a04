package resp

import (
	"bytes"
	"math"
)

// Scanner finds the boundaries of RESP2 or RESP3 replies without decoding them. It keeps its position between calls, so a reply that
// arrives in pieces is scanned once. The zero value is ready to use.
type Scanner struct {
	pos  int // bytes of the current reply scanned so far
	need int // values that are still to come
	busy bool
}

// Reply returns the length of the reply at the start of in, or 0 if it is incomplete. The next call must then pass the same bytes with more
// appended.
func (s *Scanner) Reply(in []byte) (int, error) {
	if !s.busy {
		s.pos, s.need, s.busy = 0, 1, true
	}
	for s.need > 0 {
		line := bytes.IndexByte(in[s.pos:], '\n')
		if line < 0 {
			return 0, nil
		}
		if line < 2 || in[s.pos+line-1] != '\r' {
			return 0, &ProtocolError{Text: "Protocol error: a reply's line does not end in CRLF"}
		}
		head := in[s.pos : s.pos+line-1]
		next := s.pos + line + 1
		more := 0
		switch head[0] {
		case '+', '-', ':', ',', '(', '#', '_':
		case '$', '=', '!':
			n, ok := ParseInt(head[1:])
			if !ok || n < -1 || n > math.MaxInt32 {
				return 0, &ProtocolError{Text: "Protocol error: a reply has an invalid length"}
			}
			if n >= 0 {
				next += int(n) + 2
			}
		case '*', '~', '>', '%', '|':
			n, ok := ParseInt(head[1:])
			if !ok || n < -1 || n > math.MaxInt32/2 {
				return 0, &ProtocolError{Text: "Protocol error: a reply has an invalid count"}
			}
			more = int(max(n, 0))
			if head[0] == '%' || head[0] == '|' {
				more *= 2
			}
			if head[0] == '|' {
				more++ // an attribute is followed by the value that it annotates
			}
		default:
			return 0, &ProtocolError{Text: "Protocol error: a reply of an unknown type"}
		}
		if next > len(in) {
			return 0, nil
		}
		s.pos = next
		s.need += more - 1
		if s.need > math.MaxInt32 {
			return 0, &ProtocolError{Text: "Protocol error: a reply has too many values"}
		}
	}
	s.busy = false
	return s.pos, nil
}
