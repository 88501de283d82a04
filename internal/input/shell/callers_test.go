package shell

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// openCommand matches a string literal with a tercet command that a format verb or a concatenation continues.
var openCommand = regexp.MustCompile(`^".*\btercet [a-z]+( [a-z-]+){0,2}( --[a-z-]+( [\w-]+)?)* (%(\[\d\])?[sqv]|"$)`)

func TestPrintedCommandsAreQuoted(t *testing.T) {
	files, calls := token.NewFileSet(), 0
	check := func(n ast.Node) bool {
		call, isCall := n.(*ast.CallExpr)
		if isCall && types.ExprString(call.Fun) == "strings.Contains" {
			return false
		}
		if isCall && slices.Contains([]string{"shell.Command", "shell.Code"}, types.ExprString(call.Fun)) {
			calls++
			template, ok := call.Args[0].(*ast.BasicLit)
			if ok && !call.Ellipsis.IsValid() && strings.Count(template.Value, " %s") != len(call.Args)-1 {
				t.Errorf("%s: the values do not match the template", files.Position(n.Pos()))
			}
			return false
		}
		if text, ok := n.(*ast.BasicLit); ok && openCommand.MatchString(text.Value) {
			t.Errorf("%s: build this command with shell.Command: %s", files.Position(n.Pos()), text.Value)
		}
		return true
	}
	for _, dir := range []string{"cmd", "compat", "engine", "internal", "raft", "server", "wal"} {
		err := filepath.WalkDir("../../../"+dir, func(path string, _ fs.DirEntry, err error) error {
			if filepath.Base(path) == "node_modules" {
				return fs.SkipDir
			}
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
			if err == nil {
				ast.Inspect(file, check)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if calls == 0 {
		t.Error("found no caller")
	}
}
