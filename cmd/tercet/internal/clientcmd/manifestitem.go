package clientcmd

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/server/api"
)

// A manifestItem is the YAML of one entry of a manifest's lists. It gives messages their line.
type manifestItem struct {
	file string
	line int
	// label names the entry, as in `schedule "daily"`.
	label  string
	values map[string]yaml.Node
}

// newManifestItem takes a node that userfile.DecodeYAML has accepted.
func newManifestItem(file string, node *yaml.Node, label string) manifestItem {
	item := manifestItem{file: file, line: node.Line, label: label}
	_ = node.Decode(&item.values) // it is a mapping without duplicate keys
	return item
}

var wordPattern = regexp.MustCompile(`\w+`)

// errorf returns an error at the line of the first key that its text mentions, or else of the entry.
func (m manifestItem) errorf(format string, args ...any) error {
	err, line := fmt.Errorf(format, args...), m.line
	if m.file == "" { // the manifest no longer has it
		return fmt.Errorf("%s: %w", m.label, err)
	}
	for _, word := range wordPattern.FindAllString(err.Error(), -1) {
		if value, ok := m.values[word]; ok {
			line = value.Line
			break
		}
	}
	return fmt.Errorf("%s:%d: %s: %w", m.file, line, m.label, err)
}

// A warnFunc prints one line to the user.
type warnFunc = func(format string, args ...any)

func (m manifestItem) warn(warn warnFunc, warnings ...string) {
	for _, w := range warnings {
		warn("WARNING: %v", m.errorf("%s", w))
	}
}

// settings returns those of a table's settings that the entry names, as JSON values. null is the same as
// an absent key.
func (m manifestItem) settings(table settings.Table) (api.Settings, error) {
	given := api.Settings{}
	var invalid problems.List
	for _, s := range table {
		node, ok := m.values[s.Name]
		if !ok || node.ShortTag() == "!!null" {
			continue
		}
		v, err := decodeSetting(s, &node)
		if err == nil {
			err = s.Check(v)
		}
		given[s.Name] = s.JSON(v)
		if err != nil {
			invalid.Add(m.errorf("%w", err))
		}
	}
	return given, invalid.Err()
}

func decodeSetting(s *settings.Setting, node *yaml.Node) (v settings.Value, err error) {
	var on bool
	var number int64
	var text string
	err = node.Decode(map[string]any{"boolean": &on, "integer": &number, "string": &text, "array": &v.Names}[s.Type.JSON])
	switch {
	case s.Type == settings.Optional:
		v.N = uint64(settings.Choose(on))
	case on:
		v.N = 1
	case number < 0:
		return v, fmt.Errorf("%s must not be negative; omit it for the default (%s)", s.Name, s.Default)
	case s.Name == settings.DeadLetterTopicName && node.ShortTag() != "!!str":
		// These reset every other setting, and would also be valid topic names.
		if !strings.EqualFold(text, "false") && text != "0" && text != "" {
			err = fmt.Errorf("expected a topic name, or false to turn it off; quote %s if it is the name", text)
		}
	case text != "":
		v, err = s.ParseText(text)
	default:
		v.N = uint64(number)
	}
	if err != nil {
		return v, fmt.Errorf("%s: %w", s.Name, err)
	}
	return v, nil
}

// These types admit the keys of a settings table to an entry. manifestItem.settings reads their values.
type (
	topicSettingKeys        map[string]yaml.Node
	groupSettingKeys        map[string]yaml.Node
	subscriptionSettingKeys map[string]yaml.Node
)

// Keys implements userfile.Keyed.
func (topicSettingKeys) Keys() map[string]reflect.Type { return settingTypes(settings.Topics) }

// Keys implements userfile.Keyed.
func (groupSettingKeys) Keys() map[string]reflect.Type { return settingTypes(settings.Groups) }

// Keys implements userfile.Keyed.
func (subscriptionSettingKeys) Keys() map[string]reflect.Type {
	return settingTypes(settings.Subscriptions())
}

func settingTypes(table settings.Table) map[string]reflect.Type {
	examples := map[string]any{"boolean": false, "integer": int64(0), "string": "", "array": []string{}}
	types := map[string]reflect.Type{}
	for _, s := range table {
		types[s.Name] = reflect.TypeOf(examples[s.Type.JSON])
	}
	return types
}
