// Command apidiff reports incompatible changes in the module's public API:
//
//	apidiff OLD-DIRECTORY NEW-DIRECTORY
//
// Unlike golang.org/x/exp/cmd/apidiff, it lets the types that the API uses move to another package of the module, and
// compares their fields and methods.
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

// An api holds the loaded public packages by path.
type api map[string]*packages.Package

// public has the path of each public package, and its public names. Without names, all that it exports is public.
var public = map[string][]string{
	"tercet.dev/tercet/server/client": nil,
	"tercet.dev/tercet/server/node":   nil,
	"tercet.dev/tercet/server/wire":   {"DeadLetterNotice"},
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

// load type-checks the source of the public packages and their dependencies, which is much faster than compiling a release.
func load(dir string) api {
	mode := packages.NeedName | packages.NeedModule | packages.NeedImports | packages.NeedDeps | packages.NeedSyntax | packages.NeedTypes
	config := &packages.Config{Dir: dir, Mode: mode, ParseFile: parseDeclarations}
	loaded, err := packages.Load(config, slices.Collect(maps.Keys(public))...)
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
	a := api{}
	for _, p := range loaded {
		a[p.PkgPath] = p
	}
	return a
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
func compare(released, current api) (breaks []string) {
	for _, path := range slices.Sorted(maps.Keys(public)) {
		for _, change := range apidiff.Changes(surface(released[path]), surface(current[path])).Changes {
			if !change.Compatible {
				breaks = append(breaks, path+": "+change.Message)
			}
		}
	}
	return breaks
}

// surface returns a package with the public names of p. It moves the types of the whole module into it, because apidiff
// compares the types of another package only by their names.
func surface(p *packages.Package) *types.Package {
	out := types.NewPackage(p.PkgPath, p.Name)
	packages.Visit([]*packages.Package{p}, nil, func(used *packages.Package) {
		if used.Module == nil || !used.Module.Main {
			return
		}
		for _, name := range used.Types.Scope().Names() {
			object, only := used.Types.Scope().Lookup(name), public[p.PkgPath]
			isPublic := used == p && (only == nil || slices.Contains(only, name))
			if !isPublic {
				name = used.Name + "." + name // which counts as unexported
			}
			if t, ok := object.(*types.TypeName); ok {
				*t = *types.NewTypeName(t.Pos(), out, name, t.Type())
			}
			if isPublic {
				out.Scope().Insert(object)
			}
		}
	})
	return out
}
