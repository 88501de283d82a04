package main

import (
	"cmp"
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"

	"golang.org/x/tools/go/analysis"
)

// The analyzer reads only syntax, so it knows an error or an ok by its name.
var analyzer = &analysis.Analyzer{
	Name: "ifinit",
	Doc: "report a statement that hides at the start of an if\n\n" +
		"An if may begin with a declaration, or with an assignment that its condition tests as an error or an ok.",
	Run: run,
}

func run(pass *analysis.Pass) (any, error) {
	for _, file := range pass.Files {
		afterElse := map[ast.Stmt]bool{}
		for node := range ast.Preorder(file) {
			if stmt, ok := node.(*ast.IfStmt); ok {
				afterElse[stmt.Else] = true
				if !afterElse[stmt] {
					checkChain(pass, file, stmt)
				}
			}
		}
	}
	return nil, nil
}

// checkChain reports an if and its else ifs together. Separate fixes would each add a brace at the chain's end, and
// drivers merge equal edits into one.
func checkChain(pass *analysis.Pass, file *ast.File, first *ast.IfStmt) {
	var edits []analysis.TextEdit
	closing := analysis.TextEdit{Pos: first.End(), End: first.End()}
	for stmt := first; stmt != nil; stmt, _ = stmt.Else.(*ast.IfStmt) {
		if allowed(stmt) {
			continue
		}
		// The keyword moves and the statement stays, so a label still precedes it, and fixes inside it do not overlap.
		before := comments(file, stmt.If, stmt.Init.Pos())
		between := cmp.Or(comments(file, stmt.Init.End(), stmt.Cond.Pos()), "\n")
		if stmt != first {
			before = "{\n" + before
			closing.NewText = append(closing.NewText, "\n}"...)
		}
		edits = append(edits,
			analysis.TextEdit{Pos: stmt.If, End: stmt.Init.Pos(), NewText: []byte(before)},
			analysis.TextEdit{Pos: stmt.Init.End(), End: stmt.Cond.Pos(), NewText: []byte(between + "if ")})
	}
	if edits != nil {
		pass.Report(analysis.Diagnostic{
			Pos:            edits[0].End,
			Message:        "give this statement a line of its own, before the if",
			SuggestedFixes: []analysis.SuggestedFix{{Message: "Move it", TextEdits: append(edits, closing)}},
		})
	}
}

func allowed(stmt *ast.IfStmt) bool {
	assign, ok := stmt.Init.(*ast.AssignStmt)
	if !ok {
		return stmt.Init == nil
	}
	tested := func(target ast.Expr) bool { return tests(stmt.Cond, types.ExprString(target)) }
	return assign.Tok == token.DEFINE || assign.Tok == token.ASSIGN && slices.ContainsFunc(assign.Lhs, tested)
}

// outcome matches err, r.err, closeErr, errs[i] and ok.
var outcome = regexp.MustCompile(`(^|\.)(err|errs\[\w+\]|ok)$|Err$`)

// tests reports whether cond uses target as an error or an ok, or compares it with an error code of package errs.
func tests(cond ast.Expr, target string) bool {
	for node := range ast.Preorder(cond) {
		switch e := node.(type) {
		case *ast.BinaryExpr:
			if types.ExprString(e.X) == target && isErrorCode(e.Y) {
				return true
			}
		case ast.Expr:
			if types.ExprString(e) == target && outcome.MatchString(target) {
				return true
			}
		}
	}
	return false
}

func isErrorCode(e ast.Expr) bool {
	selector, ok := e.(*ast.SelectorExpr)
	return ok && types.ExprString(selector.X) == "errs"
}

// comments returns the comments between two positions, each followed by a line break.
func comments(file *ast.File, from, to token.Pos) (text string) {
	for _, group := range file.Comments {
		for _, comment := range group.List {
			if from <= comment.Pos() && comment.End() <= to {
				text += comment.Text + "\n"
			}
		}
	}
	return text
}
