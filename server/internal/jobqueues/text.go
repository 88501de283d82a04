package jobqueues

import (
	"compress/zlib"
	"encoding/base64"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"tercet.dev/tercet/internal/limits"
)

// cut returns at most n bytes of a text, without splitting a character.
func cut(text string, n int) string {
	if len(text) <= n {
		return text
	}
	for end := n; end > max(n-utf8.UTFMax, 0); end-- {
		if utf8.RuneStart(text[end]) {
			return text[:end]
		}
	}
	return text[:n]
}

// unescaped removes the escapes that JSON does not need, so that a search finds "Müller" where Python has written "M\u00fcller".
func unescaped(text string) string {
	if !strings.Contains(text, `\u`) && !strings.Contains(text, `\/`) {
		return text
	}
	return compacted(text)
}

// compacted is unescaped that always removes the spaces between tokens too.
func compacted(text string) string {
	value := jsontext.Value(text)
	if value.Format(jsontext.AllowDuplicateNames(true)) != nil {
		return text
	}
	return string(value)
}

// joined returns the strings of a JSON array, or nothing for another text.
func joined(array, separator string) string {
	var texts []string
	if json.Unmarshal([]byte(array), &texts) != nil {
		return ""
	}
	return strings.Join(texts, separator)
}

// inflate returns the start of a zlib stream's data, up to the size of a job that can be read uncompressed.
func inflate(compressed string) string {
	var text strings.Builder
	if r, err := zlib.NewReader(strings.NewReader(compressed)); err == nil {
		_, _ = io.CopyN(&text, r, limits.StepWorkMax) // what precedes an error is still of use
	}
	return text.String()
}

// fromBase64 returns what precedes the first error.
func fromBase64(text string) string {
	data, _ := base64.StdEncoding.DecodeString(text)
	return string(data)
}

// literal quotes a string for both JavaScript and Ruby, in printable ASCII.
func literal(text string) string {
	quoted := []byte{'"'}
	for _, r := range cut(text, searchBytesMax) {
		if r < ' ' || r > '~' || strings.ContainsRune("\"\\#`", r) {
			quoted = fmt.Appendf(quoted, `\u{%x}`, r)
		} else {
			quoted = append(quoted, byte(r))
		}
	}
	return string(quoted) + `"`
}

// errorText joins the class and the message of a Ruby exception.
func errorText(class, message string) string {
	if class == "" || message == "" {
		return class + message
	}
	return class + ": " + message
}
