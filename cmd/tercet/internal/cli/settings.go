package cli

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/internal/input/userfile"
)

// A setting's value comes from the first of: the command line, the environment, the configuration file,
// the default. The name is the same everywhere: flag --zone-timeout, environment TERCET_ZONE_TIMEOUT (or
// TERCET_ZONE_TIMEOUT_FILE, a file that holds the value), key zone-timeout of the file.

// Overlay sets each covered flag that the command line left alone from the environment, else from the
// configuration file (none if file is empty).
func Overlay(flags *pflag.FlagSet, covered func(*pflag.Flag) bool, getenv func(string) (string, bool), file string) error {
	values, err := readSettings(file)
	if err != nil {
		return err
	}
	known := []string{authKey}
	var problems []error
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Name == "help" || f.Name == "config" || f.Name == "check-config" || !covered(f) {
			return
		}
		known = append(known, f.Name)
		if f.Changed {
			return
		}
		if err := fromEnvironment(f, getenv); err != nil {
			if f.Name == "peer-token" {
				err = peerTokenProblem(flags, getenv, err)
			}
			problems = append(problems, err)
			return
		}
		if v, ok := values[f.Name]; ok && !f.Changed {
			place := fmt.Sprintf("%s:%d", file, v.line)
			value, err := settingValue(f, v.node)
			if err == nil {
				err = set(f, value, getenv)
			}
			if err != nil {
				problems = append(problems, fmt.Errorf("%s: %s: %w", place, f.Name, err))
				return
			}
			annotate(f, annotationFromFile, place)
		}
	})
	for _, v := range slices.SortedFunc(maps.Values(values), func(a, b setting) int { return a.line - b.line }) {
		if slices.Contains(known, v.key) {
			continue
		}
		err := fmt.Errorf("%s:%d: unknown key %q", file, v.line, v.key)
		if similar := userfile.Similar(v.key, known); similar != "" {
			err = fmt.Errorf("%w; did you mean %s?", err, similar)
		}
		problems = append(problems, err)
	}
	return errors.Join(problems...)
}

// fromEnvironment sets f from the environment unless the command line did.
func fromEnvironment(f *pflag.Flag, getenv func(string) (string, bool)) error {
	if f.Changed {
		return nil
	}
	name := environmentName(f.Name)
	value, ok := getenv(name)
	if path, ok2 := getenv(name + "_FILE"); ok2 {
		if ok {
			return fmt.Errorf("%s and %s_FILE are both set", name, name)
		}
		content, err := userfile.Secret(userfile.ExpandHome(path, getenv))
		if err != nil {
			return fmt.Errorf("%s_FILE: %w", name, err)
		}
		value, ok = content, true
	}
	if !ok {
		return nil
	}
	if err := set(f, value, getenv); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	annotate(f, annotationFromEnvironment, name)
	return nil
}

// These annotations of a flag hold the variable, or the file and line, that its value came from.
const (
	annotationFromEnvironment = "from environment"
	annotationFromFile        = "from file"
)

func annotate(f *pflag.Flag, key, value string) {
	if f.Annotations == nil {
		f.Annotations = map[string][]string{}
	}
	f.Annotations[key] = []string{value}
}

var leadingFlag = regexp.MustCompile(`(?m)^--[a-z-]+`)

// locateSettings puts the file and line before each line of an error that starts with a flag which the configuration file set.
func locateSettings(flags *pflag.FlagSet, text string) string {
	return leadingFlag.ReplaceAllStringFunc(text, func(flag string) string {
		if f := flags.Lookup(flag[2:]); f != nil && f.Annotations[annotationFromFile] != nil {
			return f.Annotations[annotationFromFile][0] + ": " + flag
		}
		return flag
	})
}

// set sets a flag from the environment or a file.
func set(f *pflag.Flag, value string, getenv func(string) (string, bool)) error {
	placeholder, _ := pflag.UnquoteUsage(f)
	switch kind := f.Value.Type(); {
	case kind == "bool":
		if b, ok := userfile.ParseBool(value); ok {
			value = strconv.FormatBool(b)
		}
	case strings.HasPrefix(kind, "int"), strings.HasPrefix(kind, "uint"):
		value = userfile.Decimal(value)
	case placeholder == "file", placeholder == "directory":
		value = userfile.ExpandHome(value, getenv)
	case kind == "stringSlice":
		// The flag would keep the blank after a comma, and drop every line but the first.
		value = listSeparator.ReplaceAllString(strings.TrimSpace(value), ",")
		if strings.HasSuffix(placeholder, "=FILE") {
			value = assignedPath.ReplaceAllStringFunc(value, func(s string) string { return "=" + userfile.ExpandHome(s[1:], getenv) })
		}
	}
	if err := f.Value.Set(value); err != nil {
		return badValue(f, value, err)
	}
	f.Changed = true
	return nil
}

var (
	listSeparator = regexp.MustCompile(`\s*[,\n]\s*`)
	assignedPath  = regexp.MustCompile(`=~[^,]*`)
)

// badValue replaces the error of one of Go's parsers by what the flag takes.
func badValue(f *pflag.Flag, value string, err error) error {
	switch kind := f.Value.Type(); {
	case kind == "bool":
		return fmt.Errorf("%q: want true or false", value)
	case kind == "duration":
		return fmt.Errorf("%q: want a duration with a unit, such as 500ms, 30s, 5m or 72h", value)
	case kind == "float64":
		return fmt.Errorf("%q: want a number", value)
	case strings.HasPrefix(kind, "int"):
		return fmt.Errorf("%q: want a whole number", value)
	case strings.HasPrefix(kind, "uint"):
		return fmt.Errorf("%q: want a whole number, 0 or more", value)
	}
	return err
}

// environmentName is the variable of a flag.
func environmentName(flag string) string {
	return "TERCET_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

type setting struct {
	key  string
	line int
	node *yaml.Node
}

// readSettings reads a configuration file: one mapping of flag names to values.
func readSettings(file string) (map[string]setting, error) {
	if file == "" {
		return nil, nil
	}
	text, err := userfile.Read(file)
	if err != nil {
		return nil, err
	}
	root, err := userfile.ParseYAML(file, text)
	if err != nil || root == nil {
		return nil, err
	}
	if root.Kind != yaml.MappingNode {
		return nil, fmt.Errorf("%s:%d: want a mapping of settings, one \"key: value\" per line", file, root.Line)
	}
	values := map[string]setting{}
	for i := 0; i+1 < len(root.Content); i += 2 {
		key, node := root.Content[i], root.Content[i+1]
		if first, ok := values[key.Value]; ok {
			return nil, fmt.Errorf("%s:%d: duplicate key %q; merge it with the one in line %d", file, key.Line, key.Value, first.line)
		}
		if key.Value == authKey {
			// Package daemon reads it, at the start and on SIGHUP. A pipe would be empty by then, and authentication off.
			if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
				return nil, fmt.Errorf("%s:%d: auth must be in a regular file, not a pipe, because it is read more than once", file, key.Line)
			}
			continue
		}
		values[key.Value] = setting{key.Value, key.Line, node}
	}
	return values, nil
}

// settingValue returns a node's text as the flag f reads it.
func settingValue(f *pflag.Flag, node *yaml.Node) (string, error) {
	if node.Kind == yaml.AliasNode {
		node = node.Alias
	}
	if node.Kind == yaml.ScalarNode || f.Value.Type() != "stringSlice" {
		return scalarValue(f, node)
	}
	// A list of NAME=VALUE items may be written as a mapping, or as a list of mappings, from names to values or lists of values.
	placeholder, _ := pflag.UnquoteUsage(f)
	var items []string
	for _, item := range listOf(node) {
		pairs := []*yaml.Node{nil, item}
		if item.Kind == yaml.MappingNode {
			pairs = item.Content
			if !strings.Contains(placeholder, "=") {
				return "", fmt.Errorf("want a list of %s, such as [a, b]", placeholder)
			}
		}
		for pair := range slices.Chunk(pairs, 2) {
			for _, element := range listOf(pair[1]) {
				value, err := scalarValue(f, element)
				if err != nil {
					return "", fmt.Errorf("the item in line %d: %w", element.Line, err)
				}
				if pair[0] != nil {
					value = pair[0].Value + "=" + value
				}
				items = append(items, value)
			}
		}
	}
	return strings.Join(items, ","), nil
}

// listOf returns the items of a list, or else the node itself.
func listOf(node *yaml.Node) []*yaml.Node {
	if node.Kind == yaml.SequenceNode {
		return node.Content
	}
	return []*yaml.Node{node}
}

func scalarValue(f *pflag.Flag, node *yaml.Node) (string, error) {
	switch {
	case node.Kind == yaml.AliasNode:
		return scalarValue(f, node.Alias)
	case node.Kind == yaml.SequenceNode && len(node.Content) == 1 && node.Content[0].Kind == yaml.ScalarNode:
		return scalarValue(f, node.Content[0])
	case node.Kind != yaml.ScalarNode:
		return "", errors.New("want a plain value, not a list or mapping; put it in quotes if it starts with [ or {")
	case userfile.IsEmpty(node) || node.ShortTag() == "!!null":
		return "", errors.New("the value is empty; give it one, or remove it")
	case userfile.Variable(node.Value) != "":
		return "", fmt.Errorf("variables are not expanded; write the value of %s, or set the variable %s", userfile.Variable(node.Value), environmentName(f.Name))
	}
	return strings.TrimRight(node.Value, "\n"), nil // of a block scalar
}

// ByteSize is a flag of a number of bytes: 1048576, 64MiB, 1GiB, 500MB.
type ByteSize int64

var byteUnits = []struct {
	suffix string
	factor int64
}{
	{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}, {"TiB", 1 << 40},
	{"kB", 1e3}, {"MB", 1e6}, {"GB", 1e9}, {"TB", 1e12}, {"B", 1},
}

// String implements pflag.Value with the largest binary unit that divides the size.
func (b *ByteSize) String() string {
	n := int64(*b)
	for i := 3; i >= 0; i-- {
		if u := byteUnits[i]; n != 0 && n%u.factor == 0 {
			return strconv.FormatInt(n/u.factor, 10) + u.suffix
		}
	}
	return strconv.FormatInt(n, 10)
}

// Type implements pflag.Value.
func (*ByteSize) Type() string { return "bytes" }

// Set implements pflag.Value.
func (b *ByteSize) Set(s string) error {
	number, factor := s, int64(1)
	for _, u := range byteUnits {
		if rest, ok := strings.CutSuffix(s, u.suffix); ok {
			number, factor = strings.TrimSpace(rest), u.factor
			break
		}
	}
	n, err := strconv.ParseInt(number, 10, 64)
	if err != nil || n < 0 || n > (1<<62)/factor {
		return fmt.Errorf("%q is not a size such as 67108864 or 64MiB", s)
	}
	*b = ByteSize(n * factor)
	return nil
}

// authKey is the one key of the configuration file that has a structure and no flag of its name: what it holds is too
// much for a command line, and much of it should not stand on one.
const authKey = "auth"
