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
	"go.yaml.in/yaml/v3"

	"tercet.dev/tercet/internal/nodecert"
	"tercet.dev/tercet/internal/userfile"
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
			// The file of a token that has done its work may be deleted or emptied, and the variable may stay.
			if f.Name != "peer-token" || !nodecert.Has(flags.Lookup("data").Value.String()) {
				problems = append(problems, err)
			}
			return
		}
		if v, ok := values[f.Name]; ok && !f.Changed {
			if err := set(f, v.value); err != nil {
				problems = append(problems, fmt.Errorf("%s:%d: %s: %w", file, v.line, f.Name, err))
			}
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
		content, err := userfile.Secret(path)
		if err != nil {
			return fmt.Errorf("%s_FILE: %w", name, err)
		}
		value, ok = content, true
	}
	if !ok {
		return nil
	}
	if err := set(f, value); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if f.Annotations == nil {
		f.Annotations = map[string][]string{}
	}
	f.Annotations[annotationFromEnvironment] = []string{name}
	return nil
}

// annotationFromEnvironment marks a flag whose value came from a variable.
const annotationFromEnvironment = "from environment"

// set sets a flag from the environment or a file.
func set(f *pflag.Flag, value string) error {
	switch f.Value.Type() {
	case "bool":
		if b, ok := userfile.ParseBool(value); ok {
			value = strconv.FormatBool(b)
		}
	case "stringSlice":
		// The flag would keep the blank after a comma, and drop every line but the first.
		value = listSeparator.ReplaceAllString(strings.TrimSpace(value), ",")
	}
	if err := f.Value.Set(value); err != nil {
		return badValue(f, value, err)
	}
	f.Changed = true
	return nil
}

var listSeparator = regexp.MustCompile(`\s*[,\n]\s*`)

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

// setting is one key of the configuration file.
type setting struct {
	key, value string
	line       int
}

// readSettings reads a configuration file: one mapping of flag names to scalars or lists of scalars.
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
		return nil, fmt.Errorf("%s:%d: want a mapping of settings", file, root.Line)
	}
	values := map[string]setting{}
	for i := 0; i+1 < len(root.Content); i += 2 {
		key, node := root.Content[i], root.Content[i+1]
		if _, ok := values[key.Value]; ok {
			return nil, fmt.Errorf("%s:%d: duplicate key %q", file, key.Line, key.Value)
		}
		if key.Value == authKey {
			// Package daemon reads it, at the start and on SIGHUP. A pipe would be empty by then, and authentication off.
			if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
				return nil, fmt.Errorf("%s:%d: auth must be in a regular file, not a pipe, because it is read more than once", file, key.Line)
			}
			continue
		}
		value, err := settingValue(node)
		if err != nil && userfile.Similar(key.Value, []string{authKey}) == "" { // Overlay reports a misspelt auth
			return nil, fmt.Errorf("%s:%d: %s: %w", file, node.Line, key.Value, err)
		}
		values[key.Value] = setting{key.Value, value, key.Line}
	}
	return values, nil
}

// settingValue is a node's text as the flag of its name reads it.
func settingValue(node *yaml.Node) (string, error) {
	switch {
	case node.Kind == yaml.AliasNode:
		return settingValue(node.Alias)
	case node.Kind == yaml.ScalarNode && node.Tag != "!!null":
		return node.Value, nil
	case node.Kind == yaml.SequenceNode:
		items := make([]string, len(node.Content))
		for i, item := range node.Content {
			if item.Kind != yaml.ScalarNode {
				return "", errors.New("want a list of plain values")
			}
			items[i] = item.Value
		}
		return strings.Join(items, ","), nil
	}
	return "", errors.New("want a plain value or a list")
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
