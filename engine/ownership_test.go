package engine

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const module = "tercet.dev/tercet/"

var (
	// groupParts are the packages of a group's parts.
	groupParts = []string{"life", "cursor", "consumer", "unacked"}
	// stateOwners are the packages whose fields no other package may write.
	stateOwners = append([]string{"group", "topic", "keyed", "delay"}, groupParts...)
	// transitions are the files whose methods change a part of a group. Only the group and its set may call them.
	transitions = []string{"life/events.go", "cursor/move.go", "consumer/change.go", "unacked/change.go"}
	// plainValues are their types that are arguments or results, not state.
	plainValues = []string{"topic.Message", "topic.GoneBlocks", "group.Rank", "group.SkipBudget",
		"life.Coder", "life.Lease", "life.Parking", "life.Extras"}
	// lockers are the packages and functions that may take Store.Mu. DESIGN.md gives the reasons.
	lockers = []string{"engine", "checkpoint", "speculation", "scrub", "topic.LoadAll", "store.flushAndEvict", "stream.listEntries", "stream.pause",
		"keyspace.Cache", "store.resizePaged"}
)

// trespasser is the negative control. Each statement breaks a rule.
const trespasser = `package trespasser

import "tercet.dev/tercet/engine/internal/groups/group"
import "tercet.dev/tercet/engine/internal/groups/life"

func f(gs *group.Set, g *group.Group) {
	g.Inc++
	g.Topic.Settings.Paused = true
	delete(gs.Topics.ByName, "t")
	g.Losses.Ledger.MarkOne(0)
	for c := range g.Unacked.Chunks() { c.Summary().UsedByLapsed = 0 }
	*g.Unacked.Find(0) = life.Message{}
	g.Unacked.Find(0).Cancel()
	g.Cursors.MoveTo(0)
	gs.Store.Mu.Lock()
}`

func TestOnlyOwnersWriteStateAndOnlyDriversLock(t *testing.T) {
	goroot, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	c := &ownershipCheck{t: t, goroot: strings.TrimSpace(string(goroot)), fset: token.NewFileSet(),
		packages: map[string]*types.Package{}}
	c.Import(module + "engine")
	for _, finding := range c.findings {
		t.Error(finding)
	}
	c.findings = nil
	c.check(module+"engine/trespasser", []*ast.File{c.parse("trespasser.go", trespasser)})
	if len(c.findings) != strings.Count(trespasser, "\n\t") {
		t.Errorf("the negative control gave only %q", c.findings)
	}
}

// ownershipCheck type-checks the engine from source. To be quick it loads only this module and the
// generic packages through which state can pass, and ignores the resulting type errors.
type ownershipCheck struct {
	t        *testing.T
	goroot   string
	fset     *token.FileSet
	packages map[string]*types.Package
	findings []string
}

func (c *ownershipCheck) Import(path string) (*types.Package, error) {
	if p := c.packages[path]; p != nil {
		return p, nil
	}
	dir := filepath.Join(c.goroot, "src", path)
	if rest, ours := strings.CutPrefix(path, module); ours {
		dir = filepath.Join("..", rest)
	} else if !slices.Contains([]string{"cmp", "iter", "maps", "slices", "sync", "sync/atomic"}, path) {
		return nil, fmt.Errorf("%s is not loaded", path)
	}
	names, _ := filepath.Glob(filepath.Join(dir, "*.go"))
	var files []*ast.File
	for _, name := range names {
		if !strings.HasSuffix(name, "_test.go") {
			files = append(files, c.parse(name, nil))
		}
	}
	c.packages[path] = c.check(path, files)
	return c.packages[path], nil
}

func (c *ownershipCheck) parse(name string, source any) *ast.File {
	f, err := parser.ParseFile(c.fset, name, source, parser.SkipObjectResolution)
	if err != nil {
		c.t.Fatal(err)
	}
	return f
}

func (c *ownershipCheck) check(path string, files []*ast.File) *types.Package {
	info := &types.Info{Selections: map[*ast.SelectorExpr]*types.Selection{},
		Types: map[ast.Expr]types.TypeAndValue{}}
	config := types.Config{Importer: c, Error: func(error) {},
		IgnoreFuncBodies: !strings.HasPrefix(path, module+"engine")}
	pkg, _ := config.Check(path, c.fset, files, info)
	for _, f := range files {
		for _, decl := range f.Decls {
			c.inspect(pkg, info, decl)
		}
	}
	return pkg
}

func (c *ownershipCheck) inspect(pkg *types.Package, info *types.Info, decl ast.Decl) {
	report := func(what string, e ast.Expr) {
		c.findings = append(c.findings, fmt.Sprintf("%v: %s %s", c.fset.Position(e.Pos()), what, types.ExprString(e)))
	}
	write := func(targets ...ast.Expr) {
		for _, e := range targets {
			if owner := ownerOf(info, e); owner != nil && owner != pkg {
				report("only package "+owner.Name()+" may write", e)
			}
		}
	}
	mayLock := slices.Contains(lockers, pkg.Name())
	if f, ok := decl.(*ast.FuncDecl); ok {
		mayLock = mayLock || slices.Contains(lockers, pkg.Name()+"."+f.Name.Name)
	}
	ast.Inspect(decl, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.AssignStmt:
			write(n.Lhs...)
		case *ast.IncDecStmt:
			write(n.X)
		case *ast.CallExpr:
			if f, ok := n.Fun.(*ast.Ident); ok && slices.Contains([]string{"delete", "clear", "copy"}, f.Name) {
				write(n.Args[0])
			}
		case *ast.SelectorExpr:
			switch s := info.Selections[n]; {
			case s == nil:
			case n.Sel.Name == "Mu" && s.Obj().Pkg().Name() == "store" && !mayLock:
				report("the caller must take", n)
			case s.Kind() == types.MethodVal && s.Obj().Pkg() != nil && slices.Contains(groupParts, s.Obj().Pkg().Name()):
				declared := filepath.ToSlash(c.fset.Position(s.Obj().Pos()).Filename)
				changes := slices.ContainsFunc(transitions, func(file string) bool { return strings.HasSuffix(declared, file) })
				if changes && pkg.Name() != "group" && !slices.Contains(groupParts, pkg.Name()) {
					report("only package group may call", n)
				}
			case s.Kind() == types.MethodVal && !isPointer(s.Recv()) && s.Obj().Pkg() != ownerOf(info, n.X) &&
				isPointer(s.Obj().(*types.Func).Signature().Recv().Type()):
				write(n.X) // a third package's method gets the field's address
			}
		}
		return true
	})
}

// ownerOf returns the package whose state an assignment to e would change, or nil.
func ownerOf(info *types.Info, e ast.Expr) *types.Package {
	var whole ast.Expr
	switch e := ast.Unparen(e).(type) {
	case *ast.IndexExpr:
		return ownerOf(info, e.X)
	case *ast.SliceExpr:
		return ownerOf(info, e.X)
	case *ast.SelectorExpr:
		whole = e.X
	case *ast.StarExpr:
		whole = e.X
	default:
		return nil
	}
	t := info.TypeOf(whole)
	if p, ok := t.(*types.Pointer); ok {
		t = p.Elem()
	}
	if named, ok := t.(*types.Named); ok && named.Obj().Pkg() != nil {
		switch name := named.Obj(); {
		case name.Name() == "Store": // all packages share it
			return nil
		case slices.Contains(stateOwners, name.Pkg().Name()) && !slices.Contains(plainValues, name.Pkg().Name()+"."+name.Name()):
			return name.Pkg()
		}
	}
	return ownerOf(info, whole)
}

func isPointer(t types.Type) bool {
	_, ok := t.(*types.Pointer)
	return ok
}
