package script

import (
	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
)

// Job frameworks begin each script with dozens of local functions, of which a run calls a few.
// Those that are the same in every run move to a prologue, which runs once.

// hoistedMax leaves the prologue enough registers.
const hoistedMax = 128

// usage is what the rewriter finds out about a chunk's variables. It goes by name, whatever the scope.
type usage struct {
	// unstable has the names that are assigned to or used as globals.
	unstable map[string]bool
	upvalues map[*ast.FunctionExpr]map[string]bool
	// varargs is set if the main function uses "...".
	varargs bool
}

// hoist returns a chunk that declares the constant top-level variables of a rewritten chunk, and
// returns the rest of it as a function. If there are none, it returns the chunk itself.
func (s *Script) hoist(chunk []ast.Stmt, u *usage) []ast.Stmt {
	declared := map[string]int{}
	for _, stmt := range chunk {
		if local, ok := stmt.(*ast.LocalAssignStmt); ok {
			for _, name := range local.Names {
				declared[name]++
			}
		}
	}
	var prologue, body []ast.Stmt
	hoisted := map[string]bool{}
	for _, stmt := range chunk {
		if local, ok := stmt.(*ast.LocalAssignStmt); ok && len(local.Names) == 1 && len(local.Exprs) == 1 && len(prologue) < hoistedMax {
			name := local.Names[0]
			hoisted[name] = true // a function may call itself
			hoisted[name] = declared[name] == 1 && !u.unstable[name] && u.isConstant(local.Exprs[0], declared, hoisted)
			if hoisted[name] {
				prologue = append(prologue, local)
				continue
			}
		}
		body = append(body, stmt)
	}
	s.hoisted = len(prologue) > 0 && !u.varargs
	if !s.hoisted {
		return chunk
	}
	return append(prologue, &ast.ReturnStmt{Exprs: []ast.Expr{&ast.FunctionExpr{ParList: &ast.ParList{}, Stmts: body}}})
}

// isConstant reports whether e is a library function, or a function whose upvalues are all hoisted.
func (u *usage) isConstant(e ast.Expr, declared map[string]int, hoisted map[string]bool) bool {
	switch e := e.(type) {
	case *ast.FunctionExpr:
		for name := range u.upvalues[e] {
			if !hoisted[name] {
				return false
			}
		}
		return true
	case *ast.FuncCallExpr:
		operator, ok := e.Func.(*ast.StringExpr)
		return ok && operator.Value == operatorPrefix+"same" && u.isConstant(e.Args[0], declared, hoisted)
	case *ast.AttrGetExpr:
		global, ok := e.Object.(*ast.IdentExpr)
		if !ok || declared[global.Value] > 0 {
			return false
		}
		library, ok := libraries.RawGetString(global.Value).(*lua.LTable)
		return ok && library.RawGetString(e.Key.(*ast.StringExpr).Value).Type() == lua.LTFunction
	}
	return false
}

// body returns the function of the running script. A function belongs to one VM's globals, and the
// script keeps that of the last VM.
func (c call) body() *lua.LFunction {
	f := c.script.body.Load()
	if f != nil && f.Env == c.globals {
		return f
	}
	f = c.NewFunctionFromProto(c.script.main)
	if c.script.hoisted {
		spent := c.spent // the first run must cost what later ones do
		c.spent = 0
		f = c.invoke(f).(*lua.LFunction)
		c.spent = spent
		for inner := range reachable(f) {
			detach(inner.(*lua.LFunction))
		}
	}
	c.script.body.Store(f)
	return f
}

// detach unlinks closed upvalues from the stack that they were on, which a cached script would
// otherwise keep alive after the VM has dropped it.
func detach(f *lua.LFunction) {
	for _, upvalue := range f.Upvalues {
		value := upvalue.Value()
		*upvalue = lua.Upvalue{}
		upvalue.SetValue(value)
	}
}
