package script

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/yuin/gopher-lua/ast"
)

// Bounds on the shape of a script, which keep the time and memory of gopher-lua's compiler small.
const (
	nestingMax   = 1000
	functionsMax = 2000
	constantsMax = 10_000 // per function
	// searchesMax bounds the comparisons of the compiler's linear search for each constant.
	searchesMax = 100_000_000
	upvaluesMax = 60 // Lua's own limit
	// shortStringMax bounds the constants that an instruction hashes or compares at no extra charge.
	shortStringMax = 256
)

// rewriter changes a syntax tree so that gopher-lua runs it as Lua 5.1 would, and charges for its allocations.
// DESIGN.md lists the rules.
type rewriter struct {
	usage
	fn                           *scope
	nesting, functions, searches int
}

// scope is the rewriter's state in one function.
type scope struct {
	outer     *scope
	locals    []string
	upvalues  map[string]bool
	constants map[string]bool
	// closureBytes is the cost of the closures that the current block creates.
	closureBytes int
	// breaks and closures count the break statements and function expressions so far.
	breaks, closures int
}

func rewrite(chunk []ast.Stmt) ([]ast.Stmt, *usage) {
	main := &ast.FunctionExpr{ParList: &ast.ParList{}, Stmts: chunk}
	r := rewriter{unstable: map[string]bool{}, upvalues: map[*ast.FunctionExpr]map[string]bool{}}
	r.function(main)
	return main.Stmts, &r.usage
}

// at gives a new node the line of an existing one.
func at[T ast.PositionHolder](from ast.PositionHolder, node T) T {
	node.SetLine(from.Line())
	return node
}

func reject(node ast.PositionHolder, format string, args ...any) {
	panic(syntaxError{node.Line(), fmt.Sprintf(format, args...)})
}

func (r *rewriter) enter(node ast.PositionHolder) {
	r.nesting++
	if r.nesting > nestingMax {
		reject(node, "chunk has more than %d syntax levels", nestingMax)
	}
}

func (r *rewriter) leave() { r.nesting-- }

// constant accounts for a use of a constant.
func (r *rewriter) constant(node ast.PositionHolder, text string) {
	r.fn.constants[text] = true
	r.searches += len(r.fn.constants)
	if len(r.fn.constants) > constantsMax || r.searches > searchesMax {
		reject(node, "too many constants; pass data in ARGV")
	}
}

// resolve reports whether name is a local variable of s or of an enclosing function, and records it as an upvalue.
func (s *scope) resolve(node ast.PositionHolder, name string) bool {
	if slices.Contains(s.locals, name) || s.upvalues[name] {
		return true
	}
	if s.outer == nil || !s.outer.resolve(node, name) {
		return false
	}
	s.upvalues[name] = true
	if len(s.upvalues) > upvaluesMax {
		reject(node, "function has more than %d upvalues", upvaluesMax)
	}
	return true
}

// localsMax is Lua's limit. It also keeps resolve quick.
const localsMax = 200

func (r *rewriter) declare(node ast.PositionHolder, names ...string) {
	r.fn.locals = append(r.fn.locals, names...)
	if len(r.fn.locals) > localsMax {
		reject(node, "function has more than %d local variables", localsMax)
	}
}

func (r *rewriter) operator(node ast.PositionHolder, name string, args ...ast.Expr) *ast.FuncCallExpr {
	r.constant(node, name)
	return at(node, &ast.FuncCallExpr{Func: at(node, &ast.StringExpr{Value: operatorPrefix + name}), Args: args, AdjustRet: true})
}

func (r *rewriter) operatorStmt(node ast.PositionHolder, name string, args ...ast.Expr) ast.Stmt {
	return at(node, &ast.FuncCallStmt{Expr: r.operator(node, name, args...)})
}

func (r *rewriter) number(node ast.PositionHolder, n int) ast.Expr {
	return r.expr(at(node, &ast.NumberExpr{Value: strconv.Itoa(n)}))
}

// temporaries declares n variables with names that no script can write.
func temporaries(node ast.PositionHolder, group string, n int, values ...ast.Expr) (ast.Stmt, []ast.Expr) {
	declaration := at(node, &ast.LocalAssignStmt{Exprs: values})
	var variables []ast.Expr
	for i := range n {
		name := fmt.Sprintf("(%s %d)", group, i)
		declaration.Names = append(declaration.Names, name)
		variables = append(variables, at(node, &ast.IdentExpr{Value: name}))
	}
	return declaration, variables
}

func (r *rewriter) function(f *ast.FunctionExpr) {
	r.functions++
	if r.functions > functionsMax {
		reject(f, "chunk has more than %d functions", functionsMax)
	}
	inner := &scope{outer: r.fn, upvalues: map[string]bool{}, constants: map[string]bool{}}
	r.fn, r.upvalues[f] = inner, inner.upvalues
	f.Stmts = r.block(f, f.ParList.Names, f.Stmts, nil)
	r.fn = inner.outer
	if r.fn != nil {
		r.fn.closures++
		r.fn.closureBytes += closureCost + len(inner.upvalues)*upvalueCost
	}
}

// block rewrites statements in a new scope with the given variables. condition, if any, is rewritten at the end of that scope.
func (r *rewriter) block(node ast.PositionHolder, variables []string, stmts []ast.Stmt, condition *ast.Expr) []ast.Stmt {
	r.enter(node)
	defer r.leave()
	s := r.fn
	locals, outerBytes := len(s.locals), s.closureBytes
	s.closureBytes = 0
	r.declare(node, variables...)
	for i := range stmts {
		stmts[i] = r.stmt(stmts[i])
	}
	if condition != nil {
		*condition = r.expr(*condition)
	}
	if s.closureBytes > 0 {
		stmts = slices.Insert(stmts, 0, r.operatorStmt(node, "charge", r.number(node, s.closureBytes)))
	}
	s.locals, s.closureBytes = s.locals[:locals], outerBytes
	return stmts
}

func (r *rewriter) loop(node ast.PositionHolder, variables []string, stmts []ast.Stmt, until *ast.Expr) []ast.Stmt {
	breaks, closures := r.fn.breaks, r.fn.closures
	stmts = r.block(node, variables, stmts, until)
	// The compiler misdirects a backward jump to another jump, so the body begins with a declaration.
	first, variable := temporaries(node, "loop", 1)
	prologue := []ast.Stmt{first}
	// break closes upvalues only if a variable of the loop's own block has been captured by then.
	if r.fn.breaks > breaks && r.fn.closures > closures {
		capture := at(node, &ast.FunctionExpr{ParList: &ast.ParList{}, Stmts: []ast.Stmt{at(node, &ast.ReturnStmt{Exprs: variable})}})
		second, _ := temporaries(node, "capture", 1, capture)
		prologue = append(prologue, second)
	}
	return append(prologue, stmts...)
}

func (r *rewriter) stmt(stmt ast.Stmt) ast.Stmt {
	switch s := stmt.(type) {
	case *ast.AssignStmt:
		return r.assignment(s)
	case *ast.LocalAssignStmt:
		r.local(s)
	case *ast.FuncCallStmt:
		s.Expr = r.expr(s.Expr)
	case *ast.DoBlockStmt:
		s.Stmts = r.block(s, nil, s.Stmts, nil)
	case *ast.WhileStmt:
		before := r.fn.closureBytes
		s.Condition = r.expr(s.Condition)
		perIteration := r.fn.closureBytes - before
		s.Stmts = r.loop(s, nil, s.Stmts, nil)
		if perIteration > 0 {
			s.Stmts = slices.Insert(s.Stmts, 0, r.operatorStmt(s, "charge", r.number(s, perIteration)))
		}
	case *ast.RepeatStmt:
		s.Stmts = r.loop(s, nil, s.Stmts, &s.Condition)
	case *ast.IfStmt:
		s.Condition = r.expr(s.Condition)
		s.Then, s.Else = r.block(s, nil, s.Then, nil), r.block(s, nil, s.Else, nil)
	case *ast.NumberForStmt:
		fill := r.fillArguments(s)
		s.Init, s.Limit, s.Step = r.bound(s.Init, "initial value"), r.bound(s.Limit, "limit"), r.bound(s.Step, "step")
		if fill != nil {
			s.Init = r.operator(s, "fill", append(fill, s.Init)...)
		}
		s.Stmts = r.loop(s, []string{s.Name}, s.Stmts, nil)
	case *ast.GenericForStmt:
		// The compiler adjusts the expressions to the number of loop variables instead of three.
		var iterator ast.Stmt
		iterator, s.Exprs = temporaries(s, "iterator", 3, r.exprs(s.Exprs)...)
		s.Stmts = r.loop(s, s.Names, s.Stmts, nil)
		return at(s, &ast.DoBlockStmt{Stmts: []ast.Stmt{iterator, s}})
	case *ast.FuncDefStmt:
		target := s.Name.Func
		if target == nil {
			target = at(s, &ast.AttrGetExpr{Object: s.Name.Receiver, Key: at(s, &ast.StringExpr{Value: s.Name.Method})})
			s.Func.ParList.Names = slices.Insert(s.Func.ParList.Names, 0, "self")
		}
		return r.assignment(at(s, &ast.AssignStmt{Lhs: []ast.Expr{target}, Rhs: []ast.Expr{s.Func}}))
	case *ast.ReturnStmt:
		r.exprs(s.Exprs)
		if last := len(s.Exprs) - 1; last > 0 && hasManyValues(s.Exprs[last]) {
			s.Exprs[last] = r.counted(s.Exprs[last])
		}
	case *ast.BreakStmt:
		r.fn.breaks++
	default:
		reject(stmt, "Lua 5.1 has no labels")
	}
	return stmt
}

func (r *rewriter) local(s *ast.LocalAssignStmt) {
	if s.LastLine() != 0 { // The parser sets it only for "local function f", where f is visible in its own body.
		r.declare(s, s.Names...)
		r.exprs(s.Exprs)
		return
	}
	r.exprs(s.Exprs)
	r.declare(s, s.Names...)
	if len(s.Exprs) == 1 {
		// The compiler would treat "local f = function" in the same way.
		if _, ok := s.Exprs[0].(*ast.FunctionExpr); ok {
			s.Exprs[0] = r.operator(s, "same", s.Exprs[0])
		}
	}
}

func (r *rewriter) bound(e ast.Expr, name string) ast.Expr {
	switch e.(type) {
	case nil:
		return nil
	case *ast.NumberExpr, *ast.UnaryLenOpExpr:
		return r.expr(e)
	}
	return r.operator(e, "for", r.expr(e), at(e, &ast.StringExpr{Value: name}))
}

// assignment evaluates everything into temporaries before it stores, because the compiler writes to a local variable while
// later expressions still need its old value.
func (r *rewriter) assignment(s *ast.AssignStmt) ast.Stmt {
	if len(s.Lhs) > localsMax {
		reject(s, "too many variables in an assignment")
	}
	single := len(s.Lhs) == 1 && len(s.Rhs) == 1
	var stmts, stores []ast.Stmt
	evaluate, values := temporaries(s, "value", len(s.Lhs))
	for i, target := range s.Lhs {
		switch target := target.(type) {
		case *ast.AttrGetExpr:
			place := []ast.Expr{r.expr(target.Object), r.expr(target.Key)}
			if single {
				return r.operatorStmt(s, "set", place[0], place[1], oneValue(r.expr(s.Rhs[0])))
			}
			declaration, variables := temporaries(s, "place "+strconv.Itoa(i), 2, place...)
			stmts = append(stmts, declaration)
			stores = append(stores, r.operatorStmt(s, "set", variables[0], variables[1], values[i]))
		case *ast.IdentExpr:
			r.unstable[target.Value] = true
			if r.fn.resolve(s, target.Value) {
				stores = append(stores, at(s, &ast.AssignStmt{Lhs: []ast.Expr{target}, Rhs: values[i : i+1]}))
			} else {
				stores = append(stores, r.operatorStmt(s, "global"))
			}
		default:
			reject(s, "syntax error near '='")
		}
	}
	evaluate.(*ast.LocalAssignStmt).Exprs = r.exprs(s.Rhs)
	slices.Reverse(stores)
	return at(s, &ast.DoBlockStmt{Stmts: slices.Concat(stmts, []ast.Stmt{evaluate}, stores)})
}
