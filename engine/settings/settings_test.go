package settings

import (
	"bytes"
	"reflect"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/codec"
)

// TestEveryFieldHasARow sets each field alone, and copies it by the mask that Changes returns.
func TestEveryFieldHasARow(t *testing.T) {
	for typ, table := range map[reflect.Type]Table{reflect.TypeFor[Topic](): Topics, reflect.TypeFor[Group](): Groups} {
		for field := range typ.Fields() {
			if field.Name == "StartDelay" || field.Name == "NotBefore" || field.Name == "Extra" {
				continue
			}
			want, got := reflect.New(typ), reflect.New(typ).Interface()
			switch f := want.Elem().FieldByIndex(field.Index); f.Kind() {
			case reflect.Bool:
				f.SetBool(true)
			case reflect.String:
				f.SetString("x")
			case reflect.Slice:
				f.Set(reflect.ValueOf([]string{"x"}))
			default:
				f.Set(reflect.ValueOf(1).Convert(f.Type()))
			}
			table.Selected(table.Changed(want.Interface(), got).Selection()).Copy(got, want.Interface())
			if !reflect.DeepEqual(got, want.Interface()) {
				t.Errorf("%s.%s is not copied", typ, field.Name)
			}
		}
	}
}

func TestRows(t *testing.T) {
	for _, table := range []Table{Topics, Groups} {
		seen := map[string]bool{}
		for _, s := range table {
			for kind, name := range map[string]string{"name ": s.Name, "flag ": s.Flag, "valkey ": s.Valkey} {
				if seen[kind+name] {
					t.Errorf("%s%s is used twice", kind, name)
				}
				seen[kind+name] = name != ""
			}
			if invalidName(s.Name) || s.Label == "" || s.Help == "" || s.Type != Bool && (s.Max == 0 || s.Default == "") {
				t.Errorf("%s needs a name, label, help, maximum and default", s.Name)
			}
			if s.field == "" && (s.Level < feature.Level4 || s.Level > feature.Max) {
				t.Errorf("%s needs an unreleased feature level", s.Name)
			}
		}
	}
}

var extraRows = Table{
	{Name: "b", Type: Count, Max: 9, Level: feature.Level4},
	{Name: "a", Type: Deployments, Max: 2, Level: feature.Level4},
}

func TestExtra(t *testing.T) {
	var g, reversed Group
	extraRows[0].Set(&g, Value{N: 7})
	extraRows[1].Set(&g, Value{Names: []string{"x", "y"}})
	Table{extraRows[1], extraRows[0]}.Copy(&reversed, &g)
	if g.Extra != reversed.Extra || g.Extra.Get("b").N != 7 || len(g.Extra.Get("a").Names) != 2 {
		t.Errorf("set in both orders: %q and %q", g.Extra, reversed.Extra)
	}
	var tooLarge Group
	extraRows[0].Set(&tooLarge, Value{N: 10})
	for name, c := range map[string]struct {
		table Table
		level uint32
		group *Group
		also  string
		want  bool
	}{
		"valid":               {extraRows, feature.Level4, &g, "a,b", true},
		"below the level":     {extraRows, feature.Level3, &g, "", false},
		"reset below it":      {extraRows, feature.Level3, new(Group), "a", false},
		"out of range":        {extraRows, feature.Level4, &tooLarge, "", false},
		"unknown setting":     {Groups, feature.Level4, &g, "", false},
		"unknown selection":   {extraRows, feature.Level4, &g, "c", false},
		"released, by name":   {Groups, feature.Level4, new(Group), "park", false},
		"released, too early": {Groups, feature.Level2, &Group{Fair: true}, "", false},
	} {
		if got := c.table.Accepts(c.level, c.group, c.group.Extra, c.also); got != c.want {
			t.Errorf("%s: accepted: %v", name, got)
		}
	}
	extraRows.Copy(&g, new(Group))
	if g.Extra != (Extra{}) {
		t.Errorf("zero values leave %q", g.Extra)
	}
}

// FuzzCodec checks that whatever decodes has one encoding.
func FuzzCodec(f *testing.F) {
	extra := Extra{}.with("b", Value{N: 300}).with("a", Value{Names: []string{"x"}})
	for _, x := range []Extra{{}, extra, {extra.encoded + extra.encoded}, {"\x01a\x00\x00"}, {"\x01a"}} {
		f.Add(AppendSelection(AppendTopic(nil, &Topic{RetentionMax: time.Hour, Extra: x}), OnlyPaused, "a,b"))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r := &codec.Reader{Rest: b}
		s := ReadTopic(r)
		only, also := ReadSelection(r, ^Mask(0))
		if !r.Done() {
			return
		}
		decoded := s.Extra
		s.Extra = Extra{}
		for name, v := range decoded.all {
			s.Extra = s.Extra.with(name, v)
		}
		if again := AppendSelection(AppendTopic(nil, &s), only, also); !bytes.Equal(again, b) {
			t.Errorf("%x encodes as %x", b, again)
		}
	})
}
