package planted

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// allBugs returns the names of the patches in testdata.
func allBugs(t *testing.T) (names []string) {
	files, _ := filepath.Glob("testdata/*.patch")
	if len(files) == 0 {
		t.Fatal("testdata has no patches")
	}
	for _, file := range files {
		names = append(names, strings.TrimSuffix(filepath.Base(file), ".patch"))
	}
	return names
}

// readPatch returns the file that a patch of one hunk changes, and the hunk's old and new text.
func readPatch(t *testing.T, bug string) (file, before, after string) {
	text, err := os.ReadFile(filepath.Join("testdata", bug+".patch"))
	check(t, err)
	_, diff, _ := strings.Cut(string(text), "\n+++ b/")
	file, hunk, _ := strings.Cut(diff, "\n")
	for line := range strings.Lines(hunk) {
		if line[0] == ' ' || line[0] == '-' {
			before += line[1:]
		}
		if line[0] == ' ' || line[0] == '+' {
			after += line[1:]
		}
	}
	return file, before, after
}

// overlay patches copies of the source files, and returns the argument of the go command's -overlay.
func overlay(t *testing.T, bugs []string) string {
	copies := map[string]string{}
	for _, bug := range bugs {
		file, before, after := readPatch(t, bug)
		source := inModule(t, file)
		current, patched := copies[source]
		if !patched {
			current = source
		}
		text, err := os.ReadFile(current)
		check(t, err)
		if n := strings.Count(string(text), before); n != 1 {
			t.Fatalf("testdata/%s.patch matches %d places in %s: update it to plant the same bug", bug, n, file)
		}
		copies[source] = filepath.Join(t.TempDir(), filepath.Base(file))
		check(t, os.WriteFile(copies[source], []byte(strings.Replace(string(text), before, after, 1)), 0o644))
	}
	path := filepath.Join(t.TempDir(), "overlay.json")
	text, _ := json.Marshal(map[string]any{"Replace": copies})
	check(t, os.WriteFile(path, text, 0o644))
	return path
}

func inModule(t *testing.T, path string) string {
	path, err := filepath.Abs(filepath.Join("..", "..", path))
	check(t, err)
	return path
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestEveryPatchApplies(t *testing.T) {
	for _, bug := range allBugs(t) {
		t.Run(bug, func(t *testing.T) {
			suitesFor(t, bug)
			overlay(t, []string{bug})
		})
	}
}
