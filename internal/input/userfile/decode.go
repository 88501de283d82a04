package userfile

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"
)

// DecodeYAML stores a node of the file name in out, a pointer to a struct whose fields have yaml tags. It reports every unknown or
// duplicate key, and every value that is empty, of the wrong kind or an unexpanded variable. Numbers and booleans may be quoted.
// A field whose value is null keeps its zero value. An int64 whose key ends in Seconds also takes a duration.
func DecodeYAML(name string, node *yaml.Node, out any) error {
	return DecodeYAMLWithEnv(name, node, out, nil)
}

// DecodeYAMLWithEnv is DecodeYAML for a file in which {env: NAME} can stand for any text, number or boolean.
func DecodeYAMLWithEnv(name string, node *yaml.Node, out any, getenv func(string) (string, bool)) error {
	c := checker{name: name, getenv: getenv, seen: map[checked]bool{}}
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

// checker compares a document with the type that it will be decoded into. The YAML library can do that too, but it names Go types,
// truncates fractions, and ignores unknown keys below a custom unmarshaler.
type checker struct {
	name     string
	getenv   func(string) (string, bool) // nil if the file takes no variables
	seen     map[checked]bool            // an alias may refer to a node many times, or to its own parent
	problems []error
}

type checked struct {
	node *yaml.Node
	as   reflect.Type
}

func (c *checker) problem(node *yaml.Node, format string, args ...any) {
	c.problems = append(c.problems, fmt.Errorf("%s:%d: %s", c.name, node.Line, fmt.Sprintf(format, args...)))
}

func (c *checker) check(node *yaml.Node, t reflect.Type, key string) {
	node = resolve(node)
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t == reflect.TypeFor[yaml.Node]() || c.seen[checked{node, t}] {
		return
	}
	c.seen[checked{node, t}] = true
	want := ""
	switch kind := t.Kind(); {
	case IsEmpty(node) || isNull(node):
		c.problem(node, "%s is empty; %s", key, cmp.Or(insteadOfEmpty[kind], "give it a value, or remove it"))
	case node.Kind == yaml.ScalarNode && Variable(node.Value) != "" && !IsLiteral(node):
		c.problem(node, "%s: %s", key, c.unexpanded(Variable(node.Value), t, key))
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
		variable, err := c.expand(node)
		if err != nil {
			c.problem(node, "%s: %v", key, err)
			return
		}
		seconds := kind == reflect.Int64 && strings.HasSuffix(key, "Seconds")
		if seconds {
			durationToSeconds(node)
		}
		want = normalizeScalar(node, t)
		if want != "" && seconds {
			want = wantSeconds
		}
		if variable != "" {
			key += " (the variable " + variable + ")"
		}
	}
	if want != "" {
		c.problem(node, "%s must be %s", key, want)
	}
}

var insteadOfEmpty = map[reflect.Kind]string{
	reflect.Slice: "list its items, or write [] for none",
	reflect.Map:   "list its keys, or write {} for none",
}

func resolve(node *yaml.Node) *yaml.Node {
	if node.Kind == yaml.AliasNode {
		return node.Alias
	}
	return node
}

// unexpanded says what to write instead of a variable in the value of key, which has type t.
func (c *checker) unexpanded(name string, t reflect.Type, key string) string {
	if t.Kind() == reflect.Struct {
		if fields, _ := fieldsOf(t); fields["env"] != nil {
			return fmt.Sprintf("variables are not expanded; write %s: {env: %s}", key, name)
		}
	}
	if key == "env" {
		return "write the name alone, as in {env: " + name + "}"
	}
	if c.getenv != nil {
		return "variables are not expanded; write {env: " + name + "} as the whole value; to keep the text as it is, put !!str before it"
	}
	return "variables are not expanded; write the value of " + name + ", or run the file through envsubst; to keep the text as it is, put !!str before it"
}

func (c *checker) checkMapping(node *yaml.Node, t reflect.Type) {
	fields, other := fieldsOf(t)
	lines := map[string]int{}
	for pair := range slices.Chunk(node.Content, 2) {
		key, value := pair[0], pair[1]
		if line, twice := lines[key.Value]; twice {
			c.problem(key, "duplicate key %q; merge it with the one in line %d", key.Value, line)
		}
		lines[key.Value] = key.Line
		switch field := cmp.Or(fields[key.Value], other); {
		case fields[key.Value] != nil && isNull(resolve(value)) && !IsEmpty(resolve(value)):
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

// Keyed is a map type that takes only certain keys, each with its own type.
type Keyed interface {
	Keys() map[string]reflect.Type
}

// fieldsOf returns the type of each key of a struct or map, and the type of all other keys if it takes any.
func fieldsOf(t reflect.Type) (fields map[string]reflect.Type, other reflect.Type) {
	if keyed, ok := reflect.Zero(t).Interface().(Keyed); ok {
		return keyed.Keys(), nil
	}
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
		if m := timeWithZone.FindStringSubmatch(node.Value); m != nil {
			node.Tag, node.Style, node.Value = "", 0, m[1]+"T"+m[2]+cmp.Or(m[3], m[4]+":"+cmp.Or(m[5], "00"))
		}
	case t.Kind() == reflect.Bool:
		value, ok := ParseBool(node.Value)
		want = "true or false"
		if !ok {
			return want
		}
		node.Tag, node.Style, node.Value = "!!bool", 0, strconv.FormatBool(value)
	case elem.CanInt() || elem.CanUint() || elem.CanFloat():
		if _, err := strconv.ParseFloat(node.Value, 64); err == nil && quoted {
			node.Tag, node.Style = "", 0
		}
		if thousands.MatchString(node.Value) && !elem.CanFloat() {
			return "a whole number without separators, such as 1000"
		}
		if decimal := Decimal(node.Value); decimal != node.Value {
			node.Tag, node.Value = "", decimal
		}
		var number float64
		want = "a number, such as 30, without a unit or separators"
		if node.Decode(&number) != nil || math.IsNaN(number) {
			return want
		}
		if !elem.CanFloat() {
			want = "a whole number"
			if number != float64(int64(number)) {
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

var (
	thousands = regexp.MustCompile(`^[1-9]\d{0,2}\.\d{3}$`)
	// timeWithZone also matches the forms of date(1) and SQL, with spaces or an offset such as +0100 or +01.
	timeWithZone = regexp.MustCompile(`^(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d:\d\d(?:\.\d+)?) ?(?:(Z)|([-+]\d\d):?(\d\d)?)$`)
	leadingZeros = regexp.MustCompile(`^([-+]?)0[0_]*(\d)`)
)

// Decimal removes a number's leading zeros, with which the YAML library and Go's flags would read it as octal.
func Decimal(number string) string { return leadingZeros.ReplaceAllString(number, "$1$2") }

// ParseNumber reads a decimal number that was written in quotes. It refuses 1.000, which may be one or a thousand.
func ParseNumber(text string) (number float64, ok bool) {
	text = Trim(text)
	number, err := strconv.ParseFloat(text, 64)
	return number, err == nil && !thousands.MatchString(text) && !math.IsNaN(number) && !math.IsInf(number, 0)
}
