package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func module(t *testing.T, files map[string]string) api {
	dir := t.TempDir()
	files["go.mod"] = "module tercet.dev/tercet\ngo 1.27\n"
	for name, content := range files {
		os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return load(dir)
}

// tree returns a module whose client returns a type of the package in dir.
func tree(t *testing.T, dir, definition, wire string) api {
	return module(t, map[string]string{
		"server/client/c.go": `package client; import c "tercet.dev/tercet/` + dir + `"; func F() *c.T { return nil }`,
		"server/node/n.go":   `package node; import _ "tercet.dev/tercet/server/wire"`,
		"server/wire/w.go":   "package wire; " + wire,
		dir + "/c.go":        "package " + filepath.Base(dir) + "; " + definition,
	})
}

func TestCompare(t *testing.T) {
	const definition = "type T struct{ X int }; func (T) M() {}"
	const notice = "type DeadLetterNotice struct{ Topic string }"
	for _, c := range []struct{ definition, wire, want string }{
		{"type T struct{ X, Y int }; func (T) M() {}", notice, ""},
		{"type T struct{ Y int }; func (T) M() {}", notice, "T.X: removed"},
		{"type T struct{ X int }", notice, "T.M: removed"},
		{definition, "type DeadLetterNotice struct{}", "DeadLetterNotice.Topic: removed"},
		{definition, "", "DeadLetterNotice: removed"},
	} {
		released := tree(t, "internal/old", definition+"; func Unused() {}", notice+"; type Other int")
		breaks := compare(released, tree(t, "engine/moved", c.definition, c.wire))
		if got := strings.Join(breaks, "\n"); len(breaks) > 1 || !strings.HasSuffix(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
