package script

import (
	"slices"
	"strconv"

	"github.com/yuin/gopher-lua/ast"
)

// operandsMax bounds the arguments of a concat or list operator. Each takes one of a function's 200 registers.
const operandsMax = 32

func (r *rewriter) exprs(list []ast.Expr) []ast.Expr {
	for i := range list {
		list[i] = r.expr(list[i])
	}
	return list
}

func (r *rewriter) expr(expr ast.Expr) ast.Expr {
	r.enter(expr)
	defer r.leave()
	switch e := expr.(type) {
	case *ast.StringExpr:
		e.Value = restoreName(e.Value)
		r.constant(e, `"`+e.Value)
	case *ast.Comma3Expr:
		r.varargs = r.varargs || r.fn.outer == nil
		if hasManyValues(e) {
			return r.counted(e)
		}
	case *ast.NumberExpr:
		f, ok := parseNumber(e.Value)
		if !ok {
			reject(e, "malformed number near '%.80s'", e.Value)
		}
		e.Value = strconv.FormatFloat(f, 'e', -1, 64) // The compiler reads a leading zero as octal.
		r.constant(e, e.Value)
	case *ast.IdentExpr:
		if !r.fn.resolve(e, e.Value) {
			r.unstable[e.Value] = true
			e.Value = r.name(e, e.Value)
		}
	case *ast.AttrGetExpr:
		e.Object, e.Key = r.expr(e.Object), r.expr(e.Key)
		if !isShortString(e.Key) {
			return r.operator(e, "get", e.Object, oneValue(e.Key))
		}
	case *ast.TableExpr:
		return r.constructor(e)
	case *ast.FuncCallExpr:
		if e.Func != nil {
			e.Func = r.expr(e.Func)
		} else {
			e.Receiver = r.expr(e.Receiver)
			e.Method = r.name(e, e.Method)
		}
		r.exprs(e.Args)
	case *ast.LogicalOpExpr:
		e.Lhs, e.Rhs = r.opaque(e.Lhs), r.expr(e.Rhs)
	case *ast.UnaryNotOpExpr:
		e.Expr = r.opaque(e.Expr)
	case *ast.RelationalOpExpr:
		cheap := isCheapToCompare(e.Lhs) || isCheapToCompare(e.Rhs)
		e.Lhs, e.Rhs = r.expr(e.Lhs), r.expr(e.Rhs)
		if !cheap {
			return r.operator(e, e.Operator, e.Lhs, oneValue(e.Rhs))
		}
	case *ast.ArithmeticOpExpr:
		e.Lhs, e.Rhs = r.expr(e.Lhs), r.expr(e.Rhs)
		if e.Operator == "%" || e.Operator == "^" {
			return r.operator(e, e.Operator, e.Lhs, oneValue(e.Rhs))
		}
		r.folded(e)
	case *ast.UnaryMinusOpExpr:
		e.Expr = r.expr(e.Expr)
		r.folded(e)
	case *ast.UnaryLenOpExpr:
		return r.operator(e, "length", oneValue(r.expr(e.Expr)))
	case *ast.StringConcatOpExpr:
		return r.concatenation(e)
	case *ast.FunctionExpr:
		r.function(e)
	}
	return expr
}

// name accounts for the name of a global variable or a method.
func (r *rewriter) name(node ast.Expr, name string) string {
	if len(name) > shortStringMax {
		reject(node, "name is longer than %d bytes", shortStringMax)
	}
	name = restoreName(name)
	r.constant(node, `"`+name)
	return name
}

// counted passes any number of values through an operator, which charges for each.
func (r *rewriter) counted(e ast.Expr) ast.Expr {
	call := r.operator(e, "all", e)
	call.AdjustRet = false
	return call
}

func isShortString(e ast.Expr) bool {
	s, ok := e.(*ast.StringExpr)
	return ok && len(s.Value) <= shortStringMax
}

// isCheapToCompare reports whether e cannot be a long string.
func isCheapToCompare(e ast.Expr) bool {
	switch e.(type) {
	case *ast.NumberExpr, *ast.NilExpr, *ast.TrueExpr, *ast.FalseExpr, *ast.UnaryLenOpExpr:
		return true
	}
	return isShortString(e)
}

// folded accounts for constant folding, which may make a new constant and visits an operand once for each level above it.
func (r *rewriter) folded(e ast.Expr) {
	r.searches += r.nesting
	r.constant(e, "folded "+strconv.Itoa(len(r.fn.constants)))
}

// opaque hides a constant operand of and, or and not from the compiler, whose jumps for it are unreliable.
func (r *rewriter) opaque(e ast.Expr) ast.Expr {
	e = r.expr(e)
	if _, ok := e.(ast.ConstExpr); ok {
		return r.operator(e, "same", e)
	}
	return e
}

// oneValue puts parentheses around an expression that becomes the last argument of an operator.
func oneValue(expr ast.Expr) ast.Expr {
	switch e := expr.(type) {
	case *ast.FuncCallExpr:
		e.AdjustRet = true
	case *ast.Comma3Expr:
		e.AdjustRet = true
	}
	return expr
}

func hasManyValues(expr ast.Expr) bool {
	switch e := expr.(type) {
	case *ast.FuncCallExpr:
		return !e.AdjustRet
	case *ast.Comma3Expr:
		return !e.AdjustRet
	}
	return false
}

func (r *rewriter) concatenation(e *ast.StringConcatOpExpr) ast.Expr {
	operands := []ast.Expr{e.Lhs}
	last := e.Rhs
	for len(operands) < operandsMax {
		link, ok := last.(*ast.StringConcatOpExpr)
		if !ok {
			break
		}
		operands, last = append(operands, link.Lhs), link.Rhs
	}
	return r.operator(e, "concat", r.exprs(append(operands, oneValue(last)))...)
}

// constructor avoids the instruction SETLIST, which the compiler gets wrong beside keyed fields and at multiples of 50 items.
func (r *rewriter) constructor(e *ast.TableExpr) ast.Expr {
	if len(e.Fields) <= operandsMax && !slices.ContainsFunc(e.Fields, func(f *ast.Field) bool { return f.Key != nil }) {
		var items []ast.Expr
		for _, f := range e.Fields {
			items = append(items, r.expr(f.Value))
		}
		return r.operator(e, "list", items...)
	}
	var rest []ast.Expr
	if last := e.Fields[len(e.Fields)-1]; last.Key == nil && hasManyValues(last.Value) {
		rest, e.Fields = []ast.Expr{r.expr(last.Value)}, e.Fields[:len(e.Fields)-1]
	}
	items := 0
	for _, f := range e.Fields {
		switch {
		case f.Key == nil:
			items++
			f.Key = r.number(f.Value, items)
		case isShortString(f.Key):
			f.Key = r.expr(f.Key)
		default:
			f.Key = r.operator(f.Key, "key", oneValue(r.expr(f.Key)))
		}
		f.Value = r.expr(f.Value)
	}
	return r.operator(e, "table", append([]ast.Expr{e, r.number(e, len(e.Fields)-items)}, rest...)...)
}
