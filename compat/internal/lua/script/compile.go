package script

import (
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
	"github.com/yuin/gopher-lua/parse"
)

// operatorPrefix marks the string constants that stand for operators until link replaces them. No script can guess it.
var operatorPrefix = rand.Text()

// linked maps those constants to their functions.
var linked = map[lua.LString]*lua.LFunction{}

func init() {
	for name, f := range operators {
		linked[lua.LString(operatorPrefix+name)] = function(name, f)
	}
}

// syntaxError is an error in a script's source. The rewriter panics with it.
type syntaxError struct {
	line int
	text string
}

// compile parses, rewrites, compiles and links a chunk. An error has the form "name:line: text".
// arrange, if set, may replace the rewritten chunk.
func compile(source, name string, arrange func([]ast.Stmt, *usage) []ast.Stmt) (main *lua.FunctionProto, err error) {
	defer func() {
		switch cause := recover().(type) {
		case nil:
		case syntaxError:
			main, err = nil, fmt.Errorf("%s:%d: %s", name, cause.line, cause.text)
		default:
			main, err = nil, fmt.Errorf("%s: internal error: %v", name, cause)
		}
	}()
	chunk, err := parse.Parse(strings.NewReader(normalize(source)), name)
	if err == nil {
		rewritten, uses := rewrite(chunk)
		if arrange != nil {
			rewritten = arrange(rewritten, uses)
		}
		main, err = lua.Compile(rewritten, name)
	}
	if e, ok := errors.AsType[*parse.Error](err); ok {
		line, token := e.Pos.Line, restoreName(e.Token[:min(len(e.Token), 80)])
		if line == parse.EOF {
			line, token = 1+strings.Count(source, "\n"), "<eof>"
		}
		return nil, fmt.Errorf("%s:%d: %s near '%s'", name, line, e.Message, token)
	}
	if e, ok := errors.AsType[*lua.CompileError](err); ok {
		return nil, fmt.Errorf("%s:%d: %s", name, max(e.Line, 1), e.Message)
	}
	if err != nil {
		return nil, err
	}
	link(main)
	newGauge(main).set(codeBytes(main))
	return main, nil
}

// jumpMax is the longest jump that an instruction can encode. The compiler does not check all of them.
const jumpMax = 1<<17 - 1

// link puts the operators into a function's constants, and frees the compiler's spare capacity of 16 KiB per function.
func link(f *lua.FunctionProto) {
	if len(f.Code) > jumpMax {
		panic(syntaxError{max(f.LineDefined, 1), "function is too long"})
	}
	for i, constant := range f.Constants {
		if s, ok := constant.(lua.LString); ok && linked[s] != nil {
			f.Constants[i] = linked[s]
		}
	}
	f.IsVarArg &^= lua.VarArgNeedsArg // Lua 5.0's table arg would be allocated without a charge.
	f.Code, f.DbgSourcePositions = slices.Clone(f.Code), slices.Clone(f.DbgSourcePositions)
	f.DbgCalls, f.DbgLocals = nil, nil
	for _, inner := range f.FunctionPrototypes {
		link(inner)
	}
}
