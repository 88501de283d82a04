package userfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"unicode/utf8"
)

// JSONSyntax returns the line and the cause of the first syntax error in text, or a nil error.
func JSONSyntax(text []byte) (line int, err error) {
	syntax, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(text, new(json.RawMessage)))
	if !ok {
		return 0, nil
	}
	r, size := utf8.DecodeLastRune(text[:syntax.Offset])
	at := int(syntax.Offset) - size
	before := bytes.TrimSpace(text[:at])
	switch {
	case errors.Is(json.NewDecoder(bytes.NewReader(text)).Decode(new(json.RawMessage)), io.ErrUnexpectedEOF):
		return LineAt(text, len(bytes.TrimRight(text, " \t\r\n"))), syntax
	case describeCharacter(r) != "":
		return LineAt(text, at), errors.New(describeCharacter(r))
	case (r == '}' || r == ']') && bytes.HasSuffix(before, []byte(",")):
		return LineAt(text, len(bytes.TrimRight(text[:at], " \t\r\n"))), errors.New("a comma before the closing bracket; remove it")
	case r == '/' || r == '#':
		return LineAt(text, at), errors.New("JSON has no comments; remove it")
	case r == '\'':
		return LineAt(text, at), errors.New(`a single quote; JSON needs "`)
	}
	return LineAt(text, at), syntax
}

// LineAt returns the number of the line that holds the byte at offset.
func LineAt(text []byte, offset int) int { return 1 + bytes.Count(text[:offset], []byte("\n")) }
