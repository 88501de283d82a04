package vercel

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"

	"tercet.dev/tercet/internal/input/userfile"
)

// layout is what json.Unmarshal forgets of a vercel.json.
type layout struct {
	data []byte
	// patterns are the keys of functions in the order of the file. The first that a function fits is its own, with triggers or
	// without.
	patterns []string
	// offsets has the position of each key and list item of functions, by pathOf.
	offsets map[string]int
}

// triggerDepth is the length of the path of a trigger's key.
const triggerDepth = 5

// pathOf identifies a place. Like encoding/json, it ignores the case of all keys but the pattern.
func pathOf(keys ...any) string {
	var b strings.Builder
	for i, key := range keys {
		if text, ok := key.(string); ok && i != 1 {
			key = strings.ToLower(text)
		}
		fmt.Fprintf(&b, "%#v", key)
	}
	return b.String()
}

// readLayout reads valid JSON. It refuses a key of functions that occurs twice, because one of the values would be ignored.
func readLayout(data []byte) (*layout, error) {
	l := &layout{data: data, offsets: map[string]int{}}
	return l, l.read(json.NewDecoder(bytes.NewReader(data)), nil)
}

// read reads the value at a path.
func (l *layout) read(dec *json.Decoder, at []any) error {
	if len(at) == triggerDepth || len(at) == 1 && pathOf(at...) != pathOf("functions") {
		return dec.Decode(new(json.RawMessage))
	}
	open, err := dec.Token()
	if _, collection := open.(json.Delim); !collection {
		return err
	}
	for i := 0; dec.More(); i++ {
		rest := l.data[dec.InputOffset():]
		offset := len(l.data) - len(bytes.TrimLeft(rest, ", \t\r\n"))
		var key any = i
		if open == json.Delim('{') {
			if key, err = dec.Token(); err != nil {
				return err
			}
		}
		if pattern, ok := key.(string); ok && len(at) == 1 {
			l.patterns = append(l.patterns, pattern)
		}
		path := append(at[:len(at):len(at)], key)
		if _, twice := l.offsets[pathOf(path...)]; twice && pathOf(path[0]) == pathOf("functions") {
			return fmt.Errorf("line %d: duplicate key %q; merge it with the one in line %d", userfile.LineAt(l.data, offset), key, l.line(path...))
		}
		l.offsets[pathOf(path...)] = offset
		if err := l.read(dec, path); err != nil {
			return err
		}
	}
	_, err = dec.Token()
	return err
}

// line returns the line of a path, or of the nearest enclosing place that exists.
func (l *layout) line(path ...any) int {
	for ; len(path) > 0; path = path[:len(path)-1] {
		if offset, ok := l.offsets[pathOf(path...)]; ok {
			return userfile.LineAt(l.data, offset)
		}
	}
	return 1
}
