package settings

import (
	"encoding/binary"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/internal/codec"
)

// A Value is the value of one setting.
type Value struct {
	// N is a number in the unit of the setting's type, or 1 for true.
	N uint64
	// Names are deployment IDs, or a topic name.
	Names []string
	// fraction is the rest of a duration that is not whole seconds, which the engine's API allows.
	fraction time.Duration
}

// IsZero reports whether v is the default.
func (v Value) IsZero() bool { return v.Equal(Value{}) }

// Equal reports whether two values are the same.
func (v Value) Equal(w Value) bool {
	return v.N == w.N && v.fraction == w.fraction && slices.Equal(v.Names, w.Names)
}

// Extra holds the settings that have no struct field. It is immutable and comparable.
type Extra struct {
	// encoded has the name, N and Names of each nonzero setting, sorted by name.
	encoded string
}

// Get returns the value of a setting. It takes time linear in the size of x, so a hot path should keep the result.
func (x Extra) Get(name string) Value {
	for n, v := range x.all {
		if n == name {
			return v
		}
	}
	return Value{}
}

func (x Extra) all(yield func(string, Value) bool) {
	for r := (codec.Reader{Rest: []byte(x.encoded)}); len(r.Rest) > 0; {
		if !yield(r.Text(), Value{N: r.Uvarint(), Names: readNames(&r)}) {
			return
		}
	}
}

func (x Extra) with(name string, value Value) Extra {
	var before, after []byte
	for n, v := range x.all {
		if n < name {
			before = appendEntry(before, n, v)
		} else if n > name {
			after = appendEntry(after, n, v)
		}
	}
	return Extra{string(appendEntry(before, name, value)) + string(after)}
}

func appendEntry(b []byte, name string, v Value) []byte {
	if v.N == 0 && len(v.Names) == 0 {
		return b
	}
	return appendNames(binary.AppendUvarint(codec.AppendBytes(b, name), v.N), v.Names)
}

// Get returns the setting's value in holder, a pointer to a struct. A released setting is in the field that has its Go or JSON name,
// and any other in the field Extra.
func (s *Setting) Get(holder any) Value {
	f := s.locate(holder)
	if f.Kind() == reflect.Pointer {
		if f.IsNil() {
			return Value{}
		}
		f = f.Elem()
	}
	switch p := f.Addr().Interface().(type) {
	case *Extra:
		return p.Get(s.Name)
	case *time.Duration:
		return Value{N: uint64(*p / time.Second), fraction: *p % time.Second}
	case *[]string:
		return Value{Names: *p}
	case *string:
		if *p != "" {
			return Value{Names: []string{*p}}
		}
	case *bool:
		if *p {
			return Value{N: 1}
		}
	default:
		return Value{N: f.Convert(reflect.TypeFor[uint64]()).Uint()}
	}
	return Value{}
}

// Set stores a value in holder. An optional field becomes nil for zero, unless the setting has ExplicitZero.
func (s *Setting) Set(holder any, v Value) {
	f := s.locate(holder)
	if f.Kind() == reflect.Pointer {
		f.SetZero()
		if v.IsZero() && !s.ExplicitZero {
			return
		}
		f.Set(reflect.New(f.Type().Elem()))
		f = f.Elem()
	}
	switch p := f.Addr().Interface().(type) {
	case *Extra:
		*p = p.with(s.Name, v)
	case *time.Duration:
		*p = time.Duration(v.N)*time.Second + v.fraction
	case *[]string:
		*p = slices.Clone(v.Names)
	case *string:
		*p = strings.Join(v.Names, "")
	case *bool:
		*p = v.N != 0
	default:
		f.Set(reflect.ValueOf(v.N).Convert(f.Type()))
	}
}

// fieldIndexes caches, for each struct type, the index of each field by Go name and by JSON name.
var fieldIndexes sync.Map

func (s *Setting) locate(holder any) reflect.Value {
	v := reflect.ValueOf(holder).Elem()
	cached, ok := fieldIndexes.Load(v.Type())
	if !ok {
		indexes := map[string][]int{}
		for _, f := range reflect.VisibleFields(v.Type()) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			indexes[f.Name], indexes[name] = f.Index, f.Index
		}
		cached, _ = fieldIndexes.LoadOrStore(v.Type(), indexes)
	}
	indexes := cached.(map[string][]int)
	switch {
	case s.field == "":
		return v.FieldByIndex(indexes["Extra"])
	case indexes[s.field] != nil:
		return v.FieldByIndex(indexes[s.field])
	}
	return v.FieldByIndex(indexes[s.Name])
}
