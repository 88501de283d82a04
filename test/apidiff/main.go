// Command apidiff reports incompatible changes in the non-internal packages of a module:
//
//	apidiff OLD-DIRECTORY NEW-DIRECTORY
//
// It differs from golang.org/x/exp/cmd/apidiff in three respects. A type may move to another package if it leaves an alias: the stock
// command reports every use of such a type as a break, and stops comparing its fields and methods. An internal package may move,
// since no program can name its path. And it accepts the changes in harmless.
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"log"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

// An api holds a module's importable packages by path.
type api map[string]*types.Package

// harmless lists incompatible changes that no program outside the module can depend on.
var harmless = []string{
	// The released type is internal and no public function returns one, so the only value that a program can assign is nil.
	"tercet.dev/tercet/server: Options.Regions: changed from *tercet.dev/tercet/server/region.Router to regionRouter",
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 3 {
		log.Fatal("usage: apidiff OLD-DIRECTORY NEW-DIRECTORY")
	}
	released, current := load(os.Args[1]), load(os.Args[2])
	if breaks := compare(released, current); len(breaks) > 0 {
		log.Fatal(strings.Join(breaks, "\n"))
	}
	fmt.Printf("apidiff: %d packages are compatible\n", len(released))
}

// load type-checks the source of the importable packages and their dependencies, which is much faster than compiling a release.
func load(dir string) api {
	var paths []string
	for _, p := range mustLoad(dir, packages.NeedName, "./...") {
		if p.Name != "main" && !strings.Contains(p.PkgPath+"/", "/internal/") {
			paths = append(paths, p.PkgPath)
		}
	}
	public := api{}
	for _, p := range mustLoad(dir, packages.NeedName|packages.NeedImports|packages.NeedDeps|packages.NeedSyntax|packages.NeedTypes, paths...) {
		public[p.PkgPath] = p.Types
	}
	return public
}

func mustLoad(dir string, mode packages.LoadMode, patterns ...string) []*packages.Package {
	loaded, err := packages.Load(&packages.Config{Dir: dir, Mode: mode, ParseFile: parseDeclarations}, patterns...)
	if err != nil {
		log.Fatal(err)
	}
	if len(loaded) == 0 {
		log.Fatalf("there are no packages in %s", dir)
	}
	packages.Visit(loaded, nil, func(p *packages.Package) {
		// Without the bodies of functions, imports are unused, which is a soft error.
		if len(p.Errors) > len(p.TypeErrors) || slices.ContainsFunc(p.TypeErrors, func(e types.Error) bool { return !e.Soft }) {
			log.Fatalf("cannot load %s in %s: %v", p.PkgPath, dir, p.Errors)
		}
	})
	return loaded
}

// parseDeclarations replaces the body of each function with an endless loop, which fits every signature.
func parseDeclarations(fset *token.FileSet, name string, source []byte) (*ast.File, error) {
	file, err := parser.ParseFile(fset, name, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	for _, declaration := range file.Decls {
		if f, ok := declaration.(*ast.FuncDecl); ok && f.Body != nil {
			f.Body.List = []ast.Stmt{&ast.ForStmt{Body: &ast.BlockStmt{}}}
		}
	}
	return file, nil
}

// compare returns the incompatible changes. It modifies both.
func compare(released, current api) []string {
	paths := slices.Sorted(maps.Keys(released))
	for _, path := range paths {
		if current[path] != nil {
			undoMoves(released[path], current[path])
		}
	}
	followPackages(released.internal(), current.internal())
	var breaks []string
	for _, path := range paths {
		if current[path] == nil {
			breaks = append(breaks, path+": removed")
			continue
		}
		for _, change := range apidiff.Changes(released[path], current[path]).Changes {
			if text := path + ": " + change.Message; !change.Compatible && !slices.Contains(harmless, text) {
				breaks = append(breaks, text)
			}
		}
	}
	return breaks
}

// undoMoves makes each type that has moved behind an alias a type of the public package again, so that
// its fields and methods are compared. It may have moved from there or from an internal package.
func undoMoves(released, current *types.Package) {
	for _, name := range released.Scope().Names() {
		before, _ := released.Scope().Lookup(name).(*types.TypeName)
		alias, _ := current.Scope().Lookup(name).(*types.TypeName)
		if before == nil || alias == nil || !alias.IsAlias() {
			continue
		}
		moved, ok := types.Unalias(alias.Type()).(*types.Named)
		if !ok || moved.Obj().Pkg() == current {
			continue
		}
		if before.IsAlias() {
			old, ok := types.Unalias(before.Type()).(*types.Named)
			if !ok || old.String() == moved.String() || !strings.Contains(old.String(), "/internal/") {
				continue
			}
			*old.Obj() = *types.NewTypeName(before.Pos(), released, name, old)
		}
		*moved.Obj() = *types.NewTypeName(alias.Pos(), current, name, moved)
	}
}

// internal returns the internal packages that the API depends on, by path.
func (a api) internal() map[string]*types.Package {
	found := map[string]*types.Package{}
	for next := slices.Collect(maps.Values(a)); len(next) > 0; next = next[1:] {
		for _, p := range next[0].Imports() {
			if strings.Contains(p.Path(), "/internal/") && found[p.Path()] == nil {
				found[p.Path()] = p
				next = append(next, p)
			}
		}
	}
	return found
}

// followPackages gives the types of each internal package that is gone the path of the new package with the same name.
func followPackages(released, current map[string]*types.Package) {
	for _, from := range released {
		for _, to := range current {
			if from.Name() != to.Name() || current[from.Path()] != nil || released[to.Path()] != nil {
				continue
			}
			for _, name := range from.Scope().Names() {
				if t, ok := from.Scope().Lookup(name).(*types.TypeName); ok && t.Pkg() == from && to.Scope().Lookup(name) != nil {
					*t = *types.NewTypeName(t.Pos(), to, name, t.Type())
				}
			}
		}
	}
}
