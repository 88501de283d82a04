package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/tools/go/analysis/analysistest"
)

func TestAnalyzer(t *testing.T) {
	testdata, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}
	analysistest.RunWithSuggestedFixes(t, testdata, analyzer, "a")
}

func TestCheckReportsAndThenFixes(t *testing.T) {
	source, _ := os.ReadFile("testdata/src/a/a.go")
	golden, _ := os.ReadFile("testdata/src/a/a.go.golden")
	name := filepath.Join(t.TempDir(), "a.go")
	os.WriteFile(name, source, 0o644)
	for _, step := range []struct {
		fix      bool
		findings int
		text     []byte
	}{{false, strings.Count(string(source), "// want"), source}, {true, 0, golden}, {false, 0, golden}} {
		findings, err := check(name, step.fix)
		if err != nil || len(findings) != step.findings {
			t.Fatalf("fix=%v: got %q, %v; want %d findings", step.fix, findings, err, step.findings)
		}
		if text, _ := os.ReadFile(name); string(text) != string(step.text) {
			t.Fatalf("fix=%v: the file is now\n%s", step.fix, text)
		}
	}
}
