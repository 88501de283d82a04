package userfile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

// ParseYAML returns the root of the one YAML document in text, or nil if there is none. Empty documents do not count.
func ParseYAML(name string, text []byte) (*yaml.Node, error) {
	if err := CheckUTF8(name, text); err != nil {
		return nil, err
	}
	var root *yaml.Node
	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var document yaml.Node
		switch err := decoder.Decode(&document); {
		case errors.Is(err, io.EOF):
			return root, nil
		case err != nil && bytes.Contains(text, []byte("\n\t")):
			return nil, fmt.Errorf("%s: %w (YAML is indented with spaces, not tabs)", name, err)
		case err != nil:
			return nil, fmt.Errorf("%s: %w", name, err)
		case len(document.Content) == 0 || isNull(document.Content[0]):
		case root != nil:
			return nil, fmt.Errorf("%s:%d: more than one YAML document; remove the --- line and merge them", name, document.Line)
		default:
			root = document.Content[0]
		}
	}
}

// DecodeYAML stores a node of the file name in out, a pointer to a struct whose fields have yaml tags. It reports every unknown key
// and every value of the wrong kind. Numbers and booleans may be quoted.
func DecodeYAML(name string, node *yaml.Node, out any) error {
	c := checker{name: name, seen: map[checked]bool{}}
	c.check(node, reflect.TypeOf(out), "the file")
	if len(c.problems) > 0 {
		return errors.Join(c.problems...)
	}
	if err := node.Decode(out); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// ParseBool reads true and false in the spellings that YAML files and environment variables have.
func ParseBool(text string) (value, ok bool) {
	switch strings.ToLower(text) {
	case "true", "yes", "on", "y", "t", "1":
		return true, true
	case "false", "no", "off", "n", "f", "0":
		return false, true
	}
	return false, false
}

// Similar returns the one of known that differs from key only in letter case, hyphens and underscores, or "".
func Similar(key string, known []string) string {
	plain := strings.NewReplacer("-", "", "_", "").Replace
	for _, k := range known {
		if strings.EqualFold(plain(k), plain(key)) {
			return k
		}
	}
	return ""
}

func isNull(node *yaml.Node) bool { return node.Kind == yaml.ScalarNode && node.ShortTag() == "!!null" }

// checker compares a document with the type that it will be decoded into. The YAML library can do that too, but it names Go types,
// truncates fractions, and ignores unknown keys below a custom unmarshaler.
type checker struct {
	name     string
	seen     map[checked]bool // an alias may refer to a node many times, or to its own parent
	problems []error
}

type checked struct {
	node *yaml.Node
	as   reflect.Type
}

func (c *checker) problem(node *yaml.Node, format string, args ...any) {
	c.problems = append(c.problems, fmt.Errorf("%s:%d: %s", c.name, node.Line, fmt.Sprintf(format, args...)))
}

// check checks node, the value of key, against t.
func (c *checker) check(node *yaml.Node, t reflect.Type, key string) {
	if node.Kind == yaml.AliasNode {
		node = node.Alias
	}
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if isNull(node) || t == reflect.TypeFor[yaml.Node]() || c.seen[checked{node, t}] {
		return
	}
	c.seen[checked{node, t}] = true
	want := ""
	switch kind := t.Kind(); {
	case node.Kind == yaml.ScalarNode && reflect.PointerTo(t).Implements(reflect.TypeFor[yaml.Unmarshaler]()):
	case kind == reflect.Slice:
		if node.Kind != yaml.SequenceNode {
			want = "a list, such as [a, b]"
			break
		}
		for _, item := range node.Content {
			c.check(item, t.Elem(), "each item of "+key)
		}
	case kind == reflect.Map || kind == reflect.Struct && t != reflect.TypeFor[time.Time]():
		if node.Kind != yaml.MappingNode {
			want = "a mapping (key: value)"
			break
		}
		c.checkMapping(node, t)
	default:
		want = normalizeScalar(node, t)
	}
	if want != "" {
		c.problem(node, "%s must be %s", key, want)
	}
}

func (c *checker) checkMapping(node *yaml.Node, t reflect.Type) {
	fields, other := fieldsOf(t)
	for pair := range slices.Chunk(node.Content, 2) {
		key, value := pair[0], pair[1]
		switch field := cmp.Or(fields[key.Value], other); {
		case key.ShortTag() == "!!merge" && value.Kind == yaml.SequenceNode:
			c.check(value, reflect.SliceOf(t), key.Value)
		case key.ShortTag() == "!!merge":
			c.check(value, t, key.Value)
		case field != nil:
			c.check(value, field, key.Value)
		default:
			known := slices.Sorted(maps.Keys(fields))
			if similar := Similar(key.Value, known); similar != "" {
				c.problem(key, "unknown key %q; did you mean %s?", key.Value, similar)
			} else {
				c.problem(key, "unknown key %q; the keys here are %s", key.Value, strings.Join(known, ", "))
			}
		}
	}
}

// fieldsOf returns the type of each key of a struct or map, and the type of all other keys if it takes any.
func fieldsOf(t reflect.Type) (fields map[string]reflect.Type, other reflect.Type) {
	if t.Kind() == reflect.Map {
		return nil, t.Elem()
	}
	fields = map[string]reflect.Type{}
	for field := range t.Fields() {
		switch key, options, _ := strings.Cut(field.Tag.Get("yaml"), ","); {
		case options == "inline":
			inner, rest := fieldsOf(field.Type)
			maps.Copy(fields, inner)
			other = cmp.Or(other, rest)
		case key != "" && key != "-":
			fields[key] = field.Type
		}
	}
	return fields, other
}

// normalizeScalar rewrites node so that it decodes into t, or returns what it should have been.
func normalizeScalar(node *yaml.Node, t reflect.Type) (want string) {
	target := reflect.New(t)
	quoted := node.Kind == yaml.ScalarNode && node.ShortTag() == "!!str"
	switch elem := target.Elem(); {
	case t == reflect.TypeFor[time.Time]():
		want = "a time, such as 2030-01-31T00:00:00Z"
	case t.Kind() == reflect.Bool:
		value, ok := ParseBool(node.Value)
		if want = "true or false"; !ok {
			return want
		}
		node.Tag, node.Style, node.Value = "!!bool", 0, strconv.FormatBool(value)
	case elem.CanInt() || elem.CanUint() || elem.CanFloat():
		if _, err := strconv.ParseFloat(node.Value, 64); err == nil && quoted {
			node.Tag, node.Style = "", 0
		}
		var number float64
		if want = "a number"; node.Decode(&number) != nil {
			return want
		}
		if !elem.CanFloat() {
			if want = "a whole number"; number != float64(int64(number)) {
				return want
			}
		}
	default:
		want = "text; put it in quotes if it starts with [ or {"
	}
	if node.Kind != yaml.ScalarNode || node.Decode(target.Interface()) != nil {
		return want
	}
	return ""
}
