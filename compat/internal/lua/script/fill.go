package script

import (
	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
)

// A loop that fills a table with one value would spend most of its time calling the operator "set".
// The operator "fill" runs its iterations in advance, and returns where the loop has to begin.

// fillArguments returns t, v and n for the loop "for i = a, n do t[i] = v end", if each of them and
// a is a number or a local variable other than i. Otherwise it returns nil.
func (r *rewriter) fillArguments(s *ast.NumberForStmt) (args []ast.Expr) {
	if s.Step != nil || len(s.Stmts) != 1 {
		return nil
	}
	assign, ok := s.Stmts[0].(*ast.AssignStmt)
	if !ok || len(assign.Lhs) != 1 || len(assign.Rhs) != 1 {
		return nil
	}
	target, ok := assign.Lhs[0].(*ast.AttrGetExpr)
	if !ok {
		return nil
	}
	if key, ok := target.Key.(*ast.IdentExpr); !ok || key.Value != s.Name {
		return nil
	}
	for _, e := range []ast.Expr{s.Init, target.Object, assign.Rhs[0], s.Limit} {
		if number, ok := e.(*ast.NumberExpr); ok {
			args = append(args, new(*number))
		} else if name, ok := e.(*ast.IdentExpr); ok && name.Value != s.Name && r.fn.resolve(e, name.Value) {
			args = append(args, new(*name))
		} else {
			return nil
		}
	}
	return r.exprs(args[1:])
}

// opFill takes t, v, n and a. It leaves metamethods, errors and unusual bounds to the loop.
func opFill(c call) int {
	t, isTable := c.Get(1).(*lua.LTable)
	last, isIndex := positiveIndex(c.Get(3))
	first, ok := positiveIndex(c.Get(4))
	if !isTable || t.Metatable != lua.LNil || isReadOnly(t) || !isIndex || last >= 1<<52 || !ok && c.Get(4) != lua.LNumber(0) {
		return 1
	}
	for value := c.Get(2); first <= last; first++ {
		c.work(2)
		c.setIndex(t, first, value)
	}
	return c.result(integer(first))
}
