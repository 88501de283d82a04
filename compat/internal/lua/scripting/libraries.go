package scripting

import (
	"cmp"
	"encoding/binary"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/lua/script"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/codec"
)

// The rows that store function libraries:
//
//	c library                    source
//	l library                    library | n | (function | flags u8 | described u8 | description) × n
//	n function, in lower case    function | flags u8 | library | SHA-1 of the source
//	t                            libraries | functions
const (
	rowSource   = "c"
	rowLibrary  = "l"
	rowFunction = "n"
	rowTotals   = "t"
)

// libraryStore reads and writes those rows in a speculation. Its first error aborts the unit.
type libraryStore struct {
	spec *engine.Speculation
	err  error
}

type library struct {
	name      string
	functions []script.Function
}

// storedFunction is what FCALL needs to know.
type storedFunction struct {
	name         string
	flags        script.Flags
	library, sha string
}

type totals struct{ libraries, functions int64 }

func (s *libraryStore) do(cmd *kv.Command, name string, value []byte) kv.Value {
	reply, err := s.spec.Call(0, cmd, [][]byte{nil, []byte(name), value})
	s.err = cmp.Or(s.err, err)
	return reply
}

func (s *libraryStore) get(name string) []byte { return s.do(kv.FunctionsGet, name, nil).Bytes }

func (s *libraryStore) source(library string) []byte { return s.get(rowSource + library) }

func (s *libraryStore) function(name string) (f storedFunction, found bool) {
	r := codec.Reader{Rest: s.get(rowFunction + command.Lower(name))}
	f = storedFunction{r.Text(), script.Flags(r.Byte()), r.Text(), r.Text()}
	return f, !r.Failed
}

func (s *libraryStore) library(name string) (l library, found bool) {
	row := s.get(rowLibrary + name)
	return parseLibrary(row), row != nil
}

func (s *libraryStore) all() (all []library) {
	for _, row := range s.do(kv.FunctionsList, rowLibrary, nil).Items {
		all = append(all, parseLibrary(row.Bytes))
	}
	return all
}

func parseLibrary(row []byte) library {
	r := codec.Reader{Rest: row}
	l := library{name: r.Text()}
	for range r.Count(4) {
		f := script.Function{Name: r.Text(), Flags: script.Flags(r.Byte())}
		if described, text := r.Bool(), r.Bytes(); described {
			f.Description = append([]byte{}, text...)
		}
		l.functions = append(l.functions, f)
	}
	return l
}

func (s *libraryStore) add(l library, source []byte, sha string) {
	row := binary.AppendUvarint(codec.AppendBytes(nil, l.name), uint64(len(l.functions)))
	for _, f := range l.functions {
		head := append(codec.AppendBytes(nil, f.Name), byte(f.Flags))
		row = codec.AppendBytes(codec.AppendBool(append(row, head...), f.Description != nil), f.Description)
		s.do(kv.FunctionsAdd, rowFunction+command.Lower(f.Name), codec.AppendBytes(codec.AppendBytes(head, l.name), sha))
	}
	s.do(kv.FunctionsAdd, rowLibrary+l.name, row)
	s.do(kv.FunctionsAdd, rowSource+l.name, source)
	s.count(l, 1)
}

func (s *libraryStore) remove(l library) {
	for _, f := range l.functions {
		s.do(kv.FunctionsUpdate, rowFunction+command.Lower(f.Name), nil)
	}
	s.do(kv.FunctionsUpdate, rowLibrary+l.name, nil)
	s.do(kv.FunctionsUpdate, rowSource+l.name, nil)
	s.count(l, -1)
}

func (s *libraryStore) totals() totals {
	r := codec.Reader{Rest: s.get(rowTotals)}
	return totals{r.Varint(), r.Varint()}
}

func (s *libraryStore) count(l library, sign int64) {
	t := s.totals()
	row := codec.AppendVarint(codec.AppendVarint(nil, t.libraries+sign), t.functions+sign*int64(len(l.functions)))
	s.do(kv.FunctionsUpdate, rowTotals, row)
}
