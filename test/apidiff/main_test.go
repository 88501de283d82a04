package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func module(t *testing.T, files map[string]string) api {
	dir := t.TempDir()
	files["go.mod"] = "module example.com/m\ngo 1.26\n"
	for name, content := range files {
		os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return load(dir)
}

func TestMovedType(t *testing.T) {
	const user = `package b; import "example.com/m/a"; func Use(a.T) {}`
	for moved, want := range map[string]string{
		"type U struct{ X, Y int }; func (U) M() {}": "",
		"type U struct{ Y int }; func (U) M() {}":    "example.com/m/a: T.X: removed",
		"type U struct{ X int }":                     "example.com/m/a: T.M: removed",
	} {
		const definition = "type T struct{ X int }; func (T) M() {}"
		for _, before := range []string{definition, `import "example.com/m/a/internal/old"; type T = old.T`} {
			released := module(t, map[string]string{
				"a/a.go": "package a; " + before, "a/internal/old/old.go": "package old; " + definition, "b/b.go": user,
			})
			current := module(t, map[string]string{
				"a/a.go":            `package a; import "example.com/m/a/internal/c"; type T = c.U`,
				"a/internal/c/c.go": "package c; " + moved,
				"b/b.go":            user,
			})
			// The report qualifies a method with the package that declared it.
			got := strings.Replace(strings.Join(compare(released, current), "\n"), "./internal/old.example.com/m/a.", "", 1)
			if got != want {
				t.Errorf("%s, then %s: got %q, want %q", before, moved, got, want)
			}
		}
	}
}

func TestMovedInternalPackage(t *testing.T) {
	build := func(dir, result string) api {
		return module(t, map[string]string{
			"a/a.go":      `package a; import "example.com/m/` + dir + `"; func F() *c.` + result + ` { return nil }`,
			dir + "/c.go": "package c; type T int; type U string",
		})
	}
	for result, want := range map[string]int{"T": 0, "U": 1} {
		if got := compare(build("internal/c", "T"), build("internal/group/c", result)); len(got) != want {
			t.Errorf("with the result %s: %q, want %d breaks", result, got, want)
		}
	}
}
