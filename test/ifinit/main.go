// Command ifinit reports each if that begins with a statement which belongs on a line of its own, and with -fix moves
// it there. CONTRIBUTING.md has the rule.
//
//	go run ./test/ifinit [-fix] FILE...
//
// It takes files and compiles nothing, so one run covers every module, platform and build tag.
package main

import (
	"cmp"
	"flag"
	"fmt"
	"go/ast"
	"go/format"
	"go/parser"
	"go/token"
	"os"
	"slices"

	"golang.org/x/tools/go/analysis"
)

func main() {
	fix := flag.Bool("fix", false, "rewrite the files")
	flag.Parse()
	status := 0
	for _, name := range flag.Args() {
		findings, err := check(name, *fix)
		if err != nil {
			findings = []string{err.Error()}
		}
		for _, finding := range findings {
			fmt.Fprintln(os.Stderr, finding)
			status = 1
		}
	}
	os.Exit(status)
}

// check returns the findings in a file, or fixes them.
func check(name string, fix bool) (findings []string, err error) {
	source, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, name, source, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	var edits []analysis.TextEdit
	report := func(d analysis.Diagnostic) {
		findings = append(findings, fmt.Sprintf("%s: %s", fset.Position(d.Pos), d.Message))
		edits = append(edits, d.SuggestedFixes[0].TextEdits...)
	}
	_, err = analyzer.Run(&analysis.Pass{Analyzer: analyzer, Fset: fset, Files: []*ast.File{file}, Report: report})
	if err != nil || !fix || len(edits) == 0 {
		return findings, err
	}
	// From the end, so that the offsets of the other edits hold.
	slices.SortFunc(edits, func(a, b analysis.TextEdit) int { return cmp.Compare(b.Pos, a.Pos) })
	for _, edit := range edits {
		source = slices.Replace(source, int(edit.Pos-file.FileStart), int(edit.End-file.FileStart), edit.NewText...)
	}
	if source, err = format.Source(source); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return nil, os.WriteFile(name, source, 0o644)
}
