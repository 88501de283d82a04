// Package userfile reads the files that users supply, as editors and shells save them. Every such file goes through it, so
// that these rules hold for all of them:
//
//  1. A UTF-8 byte order mark is not content, nor is white space around a token or secret.
//  2. UTF-16 with a byte order mark is converted to UTF-8, and a malformed character of it to U+FFFD.
//  3. Other text that is not valid UTF-8 is refused, never repaired.
//  4. Nothing is ignored or changed silently: not an unknown key, a second YAML document, a damaged PEM block or an unexpanded
//     variable. An empty value is not an absent one.
//  5. Errors name the file, the line and the key, not Go types, and show the right form.
package userfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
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
		number++
		if !utf8.Valid(line) {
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

// NewReader returns the text of r without its byte order mark, converted to UTF-8 if the mark says UTF-16. Any other
// bytes pass unchanged.
func NewReader(r io.Reader) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(transform.Nop))
}
