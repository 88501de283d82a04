package settings

import (
	"bytes"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"fmt"
	"strings"
)

// JSON returns v as a value for encoding/json.
func (s *Setting) JSON(v Value) any {
	switch {
	case s.Type == Bool:
		return v.N != 0
	case s.Type == Optional:
		return Choice(v.N).json()
	case s.Type == Deployments:
		return append([]string{}, v.Names...)
	case s.Type.JSON == "integer":
		return v.N
	case s.Type.Format != nil && v.N != 0:
		return s.Type.Format(v.N)
	}
	return strings.Join(v.Names, "")
}

// ParseText reads a value whose JSON type is string or array. The items of an array are separated by commas. It does not check the range.
func (s *Setting) ParseText(text string) (v Value, err error) {
	switch {
	case s.Type == TopicName && text != "":
		v.Names = []string{text}
	case s.Type.Parse == nil:
		v.Names = strings.FieldsFunc(text, func(r rune) bool { return r == ',' })
	case text != "" && text != "0":
		v.N, err = s.Type.Parse(text)
	}
	return v, err
}

func (s *Setting) parseJSON(data []byte) (v Value, err error) {
	if s.Type.Parse != nil && string(data) == "0" {
		return v, nil
	}
	var on bool
	var text string
	err = json.Unmarshal(data, map[string]any{"boolean": &on, "integer": &v.N, "string": &text, "array": &v.Names}[s.Type.JSON])
	if on {
		v.N = 1
	} else if text != "" {
		v, err = s.ParseText(text)
	}
	if err != nil {
		return v, &ValueError{s}
	}
	return v, nil
}

// A ValueError is a JSON value that does not have a setting's type.
type ValueError struct{ Setting *Setting }

// Error implements error.
func (e *ValueError) Error() string { return e.Setting.Name + " must be " + e.Setting.Type.Description }

// A Document is a struct in JSON, with the settings of its field Extra as members beside the other fields.
type Document struct {
	Table Table
	// Struct points to the struct, which must have no JSON methods.
	Struct any
	// OmitZero omits unset settings of Extra. Strict refuses unknown members.
	OmitZero, Strict bool
}

// Subscription returns the Document for a pointer to a subscription.
func Subscription(s any) *Document {
	return &Document{Table: Subscriptions(), Struct: s, OmitZero: true}
}

// MarshalJSON implements json.Marshaler.
func (d *Document) MarshalJSON() ([]byte, error) {
	var object bytes.Buffer
	enc := json.NewEncoder(&object)
	enc.SetEscapeHTML(false) // the caller's encoder decides
	if err := enc.Encode(d.Struct); err != nil {
		return nil, err
	}
	object.Truncate(object.Len() - len("}\n"))
	for _, s := range d.Table.InExtra() {
		if v := s.Get(d.Struct); !v.IsZero() || !d.OmitZero {
			fmt.Fprintf(&object, ",%q:", s.Name)
			if err := enc.Encode(s.JSON(v)); err != nil {
				return nil, err
			}
		}
	}
	return append(object.Bytes(), '}'), nil
}

// UnmarshalJSON implements json.Unmarshaler. Members that are absent or null keep their values. It does not check ranges.
func (d *Document) UnmarshalJSON(data []byte) (err error) {
	var members map[string]json.RawMessage
	if extra := d.Table.InExtra(); len(extra) > 0 && json.Unmarshal(data, &members) == nil {
		for _, s := range extra {
			if raw, ok := members[s.Name]; ok && string(raw) != "null" {
				v, err := s.parseJSON(raw)
				if err != nil {
					return err
				}
				s.Set(d.Struct, v)
			}
			delete(members, s.Name)
		}
		if data, err = json.Marshal(members); err != nil {
			return err
		}
	}
	if d.Strict {
		return jsonv2.Unmarshal(data, d.Struct, StrictJSON)
	}
	return json.Unmarshal(data, d.Struct)
}

// StrictJSON decodes as package json does, except that it refuses unknown members and returns a jsonv2.SemanticError.
var StrictJSON = jsonv2.JoinOptions(
	json.DefaultOptionsV1(), jsonv2.RejectUnknownMembers(true), json.ReportErrorsWithLegacySemantics(false))

// Sentence returns Help as a sentence.
func (s *Setting) Sentence() string { return strings.ToUpper(s.Help[:1]) + s.Help[1:] + "." }

// ExpandSchema completes an OpenAPI schema that has the member x-settings: topic, group or subscription. A schema without
// additionalProperties: false describes a response, in which a topic or group has every setting, perhaps with Valkey's range.
// The console builds its form from title, x-default and x-syntax.
func ExpandSchema(schema map[string]any) {
	kind, _ := schema["x-settings"].(string)
	table := map[string]Table{"topic": Topics, "group": Groups, "subscription": Subscriptions()}[kind]
	if table == nil {
		return
	}
	delete(schema, "x-settings")
	properties, _ := schema["properties"].(map[string]any)
	if properties == nil {
		properties = map[string]any{}
		schema["properties"] = properties
	}
	var names []string
	response := kind != "subscription" && schema["additionalProperties"] != false
	for _, s := range table {
		p := map[string]any{"type": s.Type.JSON, "title": s.Label, "description": s.Sentence()}
		if s.Type != Bool {
			p["description"], p["x-default"], p["x-syntax"] = s.Sentence()+" Default: "+s.Default+".", s.Default, s.Type.Syntax
		}
		if s.Type == Optional {
			p["type"] = []any{"boolean", "null"}
		}
		switch s.Type.JSON {
		case "array":
			p["items"] = map[string]any{"type": "string"}
		case "integer":
			p["format"], p["minimum"] = "int64", 0
			if kind == "subscription" && !s.ExplicitZero {
				p["minimum"] = max(s.Min, 1)
			}
			if !response && s.Max <= 1<<53 {
				p["maximum"] = s.Max
			}
		}
		properties[s.Name], names = p, append(names, s.Name)
	}
	if response {
		schema["required"] = names
	}
}
