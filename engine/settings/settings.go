// Package settings defines the settings of topics and consumer groups, one row each in table.go. The engine, /v1, OpenAPI, the CLI, the
// TERCET commands, manifests, subscriptions and the console read the rows. CONTRIBUTING.md shows how to add one.
//
// The settings of release 0.2.0 have struct fields, a Mask bit and a fixed place in the binary format. Later settings have none of
// these: they are kept by name in an Extra.
package settings

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/limits"
)

// A Setting is one row of a Table.
type Setting struct {
	// Name is the name in JSON, in manifests and in stored data.
	Name string
	Type *Type
	// Min and Max bound a nonzero number, or the length of a list.
	Min, Max uint64
	// Default says what zero means. Zero is always allowed, and is the value until the setting is changed.
	Default string
	// Level is the feature level that a nonzero value needs.
	Level uint32
	// Label is the console's caption. Help is a phrase without a capital or a full stop.
	Label, Help string
	// Flag is the CLI flag, and Valkey the name in TERCET SETGROUP or SETSTREAM. Without one, the setting is not offered there.
	Flag, Valkey string
	// ValkeyMax, if set, replaces Min and Max in the TERCET commands.
	ValkeyMax uint64
	// Combine makes a group setting available to push subscriptions. It merges the values of two subscriptions that share a group, and
	// must be commutative and associative.
	Combine func(a, b uint64) uint64
	// ExplicitZero marks the released setting for which a subscription accepts and shows 0. It must omit the other released ones.
	ExplicitZero bool

	// field and mask are set for the settings of release 0.2.0 only.
	field string
	mask  Mask
}

// A Type is a kind of value.
type Type struct {
	// JSON is the JSON Schema type.
	JSON string
	// Syntax is the placeholder for a value in help texts. Description completes "the value must be".
	Syntax, Description string
	// Parse and Format are set for a number that users write as a string, such as a rate. They are not called for zero, which is "" or "0".
	Parse  func(text string) (uint64, error)
	Format func(n uint64) string
}

// The types of settings.
var (
	Bool        = &Type{JSON: "boolean", Description: "true or false"}
	Optional    = &Type{JSON: "boolean", Description: "true, false or null"} // a Choice
	Count       = &Type{JSON: "integer", Syntax: "number", Description: "a whole number"}
	Bytes       = &Type{JSON: "integer", Syntax: "bytes", Description: "a whole number of bytes"}
	Seconds     = &Type{JSON: "integer", Syntax: "seconds", Description: "a whole number of seconds"}
	Deployment  = &Type{JSON: "string", Syntax: "id", Description: "a deployment ID"}
	TopicName   = &Type{JSON: "string", Syntax: "topic", Description: "a topic name"}
	Deployments = &Type{JSON: "array", Syntax: "id,...", Description: "a comma-separated list of deployment IDs"}
)

// Largest is a Combine function. For a Bool it is "or".
func Largest(a, b uint64) uint64 { return max(a, b) }

// Smallest is a Combine function.
func Smallest(a, b uint64) uint64 { return min(a, b) }

// Strictest is a Combine function for a limit, where zero is no limit.
func Strictest(a, b uint64) uint64 { return cmp.Or(min(a, b), max(a, b)) }

// Loosest is a Combine function for a limit, where zero is no limit.
func Loosest(a, b uint64) uint64 {
	if a == 0 || b == 0 {
		return 0
	}
	return max(a, b)
}

// Sum is a Combine function for a limit that each subscription also enforces for itself, where zero is no limit.
func Sum(a, b uint64) uint64 {
	if a == 0 || b == 0 {
		return 0
	}
	return a + b
}

// Check returns an error if v is out of range.
func (s *Setting) Check(v Value) error {
	switch {
	case v.IsZero():
	case s.Type == Deployment || s.Type == Deployments:
		if uint64(len(v.Names)) > s.Max {
			return fmt.Errorf("%s holds more than %d names", s.Name, s.Max)
		}
		if slices.ContainsFunc(v.Names, invalidName) {
			return fmt.Errorf("%s: a deployment ID must have 1 to %d characters from A-Z a-z 0-9 _ -", s.Name, limits.NameBytesMax)
		}
	case s.Type == TopicName:
		if v.N != 0 || len(v.Names) != 1 || invalidName(v.Names[0]) {
			return fmt.Errorf("%s: a topic name must have 1 to %d characters from A-Z a-z 0-9 _ -", s.Name, limits.NameBytesMax)
		}
	case s.Type == Bool && v.N == 1, v.N >= s.Min && v.N <= s.Max:
	case s.Min > 0:
		return fmt.Errorf("%s must be 0 or from %v to %v", s.Name, s.JSON(Value{N: s.Min}), s.JSON(Value{N: s.Max}))
	default:
		return fmt.Errorf("%s must be from 0 to %v", s.Name, s.JSON(Value{N: s.Max}))
	}
	return nil
}

func invalidName(name string) bool {
	return name == "" || len(name) > limits.NameBytesMax || strings.ContainsFunc(name, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && r != '_' && r != '-'
	})
}

// CheckSubscription is Check for the setting in a subscription's JSON form.
func (s *Setting) CheckSubscription(holder any) error {
	v := s.Get(holder)
	if f := s.locate(holder); f.Kind() == reflect.Pointer && !f.IsNil() && !s.ExplicitZero && (v.N == 0 || v.N > s.Max) {
		return fmt.Errorf("%s must be from 1 to %d", s.Name, s.Max)
	}
	return s.Check(v)
}

// A Table is a list of settings. Its methods take pointers to structs that hold them: see Setting.Get.
type Table []*Setting

// Find returns the setting with a name, or nil.
func (t Table) Find(name string) *Setting {
	if i := slices.IndexFunc(t, func(s *Setting) bool { return s.Name == name }); i >= 0 {
		return t[i]
	}
	return nil
}

// Where returns the settings for which keep is true.
func (t Table) Where(keep func(*Setting) bool) Table {
	return slices.DeleteFunc(slices.Clone(t), func(s *Setting) bool { return !keep(s) })
}

// InExtra returns the settings that are kept in an Extra.
func (t Table) InExtra() Table { return t.Where(func(s *Setting) bool { return s.field == "" }) }

// Subscriptions returns the group settings that a push subscription can have.
func Subscriptions() Table { return Groups.Where(func(s *Setting) bool { return s.Combine != nil }) }

// Changed returns the settings in which a and b differ.
func (t Table) Changed(a, b any) Table {
	return t.Where(func(s *Setting) bool { return !s.Get(a).Equal(s.Get(b)) })
}

// Nonzero returns the settings that are set in holder.
func (t Table) Nonzero(holder any) Table {
	return t.Where(func(s *Setting) bool { return !s.Get(holder).IsZero() })
}

// Copy copies the table's settings from src to dst, which may be of different types.
func (t Table) Copy(dst, src any) {
	for _, s := range t {
		s.Set(dst, s.Get(src))
	}
}

// Selection returns the fields Only and Also of an engine command that changes the table's settings.
func (t Table) Selection() (only Mask, also string) {
	var names []string
	for _, s := range t {
		only |= s.mask
		if s.mask == 0 {
			names = append(names, s.Name)
		}
	}
	return only, strings.Join(names, ",")
}

// Selected is the inverse of Selection.
func (t Table) Selected(only Mask, also string) Table {
	names := strings.Split(also, ",")
	return t.Where(func(s *Setting) bool { return only&s.mask != 0 || slices.Contains(names, s.Name) })
}

// Accepts reports whether the engine applies a command with these settings at a feature level. It checks ranges only in extra: the
// releases accept a wider range than the front ends do, and their logs must replay unchanged.
func (t Table) Accepts(level uint32, holder any, extra Extra, also string) bool {
	for _, s := range t.Nonzero(holder) {
		if level < s.Level {
			return false
		}
	}
	names := strings.FieldsFunc(also, func(r rune) bool { return r == ',' })
	for name := range extra.all {
		names = append(names, name)
	}
	for _, name := range names {
		if s := t.Find(name); s == nil || s.mask != 0 || level < s.Level || s.Check(extra.Get(name)) != nil {
			return false
		}
	}
	return also == "" || level >= feature.Level4
}
