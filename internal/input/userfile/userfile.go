// Package userfile reads the files that users supply, as editors and shells save them. Every such file goes through it, so
// that these rules hold for all of them:
//
//  1. A UTF-8 byte order mark is not content, nor is white space around a token or secret.
//  2. UTF-16 with a byte order mark is converted to UTF-8.
//  3. Text that is not valid UTF-8 is refused, never repaired.
//  4. Nothing is ignored or changed silently: not an unknown key, a second YAML document, a damaged PEM block or an unexpanded
//     variable. An empty value is not an absent one.
//  5. Errors name the file, the line and the key, not Go types, and show the right form.
package userfile

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// BOM is the UTF-8 byte order mark.
const BOM = "\ufeff"

// BytesMax bounds a file that is read whole.
const BytesMax = 16 << 20

// Read returns the text of a file as valid UTF-8. See NewReader.
func Read(name string) ([]byte, error) { return readFile(name, ReadAll) }

func readFile(name string, read func(string, io.Reader) ([]byte, error)) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return read(name, f)
}

// ReadAll is Read for r, which errors call name.
func ReadAll(name string, r io.Reader) ([]byte, error) {
	text, err := readUnchecked(name, r)
	if err != nil {
		return nil, err
	}
	number := 0
	for line := range bytes.Lines(text) {
		if number++; !utf8.Valid(line) {
			return nil, fmt.Errorf("%s:%d: %w", name, number, ErrNotUTF8)
		}
	}
	return text, nil
}

// readUnchecked is ReadAll without the check for valid UTF-8.
func readUnchecked(name string, r io.Reader) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(NewReader(r), BytesMax+1))
	switch {
	case errors.As(err, new(*fs.PathError)):
		return nil, err
	case err != nil:
		return nil, fmt.Errorf("%s: %w", name, err)
	case len(text) > BytesMax:
		return nil, fmt.Errorf("%s is larger than %d MiB", name, BytesMax>>20)
	case !bytes.Contains(text, []byte("\n")):
		// With CR line endings, a comment in the first line would hide the whole file.
		return bytes.ReplaceAll(text, []byte("\r"), []byte("\n")), nil
	}
	return text, nil
}

// ErrNotUTF8 is the error for text in another encoding, such as Windows-1252.
var ErrNotUTF8 = errors.New("not valid UTF-8; save the file as UTF-8")

var errInvalidUTF16 = errors.New("not valid UTF-16, although it starts with a UTF-16 byte order mark; save the file as UTF-8")

// NewReader returns the text of r without its byte order mark, converted to UTF-8 if the mark says UTF-16. Reading fails for
// malformed UTF-16, for UTF-16 without a mark and for UTF-32. Any other bytes pass unchanged.
func NewReader(r io.Reader) io.Reader { return &reader{in: bufio.NewReader(r)} }

type reader struct {
	in       *bufio.Reader
	detected bool
	order    binary.ByteOrder // nil unless the input is UTF-16
	decoded  []byte           // not yet returned
	err      error
}

func (r *reader) Read(p []byte) (int, error) {
	if !r.detected {
		r.detected, r.err = true, r.detect()
	}
	if r.order == nil && r.err == nil {
		return r.in.Read(p)
	}
	// With something to return, do not wait for more: the input may be a pipe.
	for r.err == nil && len(r.decoded) < len(p) && (len(r.decoded) == 0 || r.in.Buffered() >= 2) {
		r.err = r.decodeRune()
	}
	if len(r.decoded) == 0 {
		return 0, r.err
	}
	n := copy(p, r.decoded)
	r.decoded = r.decoded[n:]
	return n, nil
}

// detect consumes the byte order mark.
func (r *reader) detect() error {
	// Two bytes are the shortest line, so this does not hold up somebody who is typing.
	head, err := r.in.Peek(2)
	if err != nil {
		r.decoded = bytes.Clone(head)
		return err
	}
	switch mark := string(head); {
	case mark == BOM[:2]:
		if head, _ = r.in.Peek(len(BOM)); string(head) == BOM {
			_, err = r.in.Discard(len(BOM))
		}
		return err
	case mark == "\xfe\xff":
		r.order = binary.BigEndian
	case mark == "\xff\xfe":
		if head, _ = r.in.Peek(4); string(head) == "\xff\xfe\x00\x00" {
			return errors.New("UTF-32 is not supported; save the file as UTF-8")
		}
		r.order = binary.LittleEndian
	case strings.Contains(mark, "\x00"):
		return errors.New("not UTF-8 text: it looks like UTF-16 without a byte order mark, or UTF-32; save the file as UTF-8")
	default:
		return nil
	}
	_, err = r.in.Discard(2)
	return err
}

// decodeRune decodes one character. The decoders of x/text would replace a malformed one by U+FFFD, which can make two
// idempotency keys equal.
func (r *reader) decodeRune() error {
	c, err := r.codeUnit()
	if err != nil {
		return err
	}
	if utf16.IsSurrogate(c) {
		low, err := r.codeUnit()
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if c = utf16.DecodeRune(c, low); c == utf8.RuneError {
			return errInvalidUTF16
		}
	}
	r.decoded = utf8.AppendRune(r.decoded, c)
	return nil
}

func (r *reader) codeUnit() (rune, error) {
	unit, err := r.in.Peek(2)
	if len(unit) == 1 && errors.Is(err, io.EOF) {
		return 0, errInvalidUTF16
	}
	if err != nil {
		return 0, err
	}
	c := rune(r.order.Uint16(unit))
	_, err = r.in.Discard(2)
	return c, err
}
