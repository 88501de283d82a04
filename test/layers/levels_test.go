package layers

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
)

// mayNameOldLevels lists the engine, the migration of the cells' stored routes, and the tests of the releases' data.
var mayNameOldLevels = []string{"engine/", "server/internal/cell/control/level4", "test/upgrade/"}

// levels finds the places that name a feature level below feature.Oldest.
type levels struct {
	// old has the engine's constants for such levels, as PACKAGE.NAME.
	old map[string]bool
}

func findLevels(t *testing.T) levels {
	l := levels{old: map[string]bool{}}
	for level := 1; level < feature.Oldest; level++ {
		l.old["feature.Level"+strconv.Itoa(level)] = true
	}
	var aliases []string
	eachFile(t, 0, func(file string, parsed *ast.File) {
		if !strings.HasPrefix(file, "engine/") {
			return
		}
		ast.Inspect(parsed, func(n ast.Node) bool {
			if spec, ok := n.(*ast.ValueSpec); ok && len(spec.Values) == 1 && l.isOldName(spec.Values[0]) {
				aliases = append(aliases, path.Base(path.Dir(file))+"."+spec.Names[0].Name)
			}
			return true
		})
	})
	for _, name := range aliases {
		l.old[name] = true
	}
	return l
}

func (l levels) isOldName(n ast.Node) bool {
	name, ok := n.(*ast.SelectorExpr)
	if !ok {
		return false
	}
	pkg, ok := name.X.(*ast.Ident)
	return ok && l.old[pkg.Name+"."+name.Sel.Name]
}

func isOldNumber(e ast.Expr) bool {
	literal, ok := e.(*ast.BasicLit)
	if !ok {
		return false
	}
	n, err := strconv.Atoi(literal.Value)
	return err == nil && n > 0 && n < feature.Oldest // 0 is the level of a node that has not joined
}

var (
	levelField = regexp.MustCompile(`^(Feature|Min)?Level(Max)?$`)
	levelText  = regexp.MustCompile(`(?i)feature ?level\W{1,3}(\d+)`)
)

// isLevel reports whether an expression is a field or method that holds a feature level.
func isLevel(e ast.Expr) bool {
	switch e := e.(type) {
	case *ast.CallExpr:
		return isLevel(e.Fun)
	case *ast.StarExpr:
		return isLevel(e.X)
	case *ast.SelectorExpr:
		return isLevel(e.Sel)
	case *ast.Ident:
		return levelField.MatchString(e.Name)
	}
	return false
}

// names reports whether a node names an old level: by a constant, by a number beside a level, or in a text.
func (l levels) names(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.BinaryExpr:
		return n.Op.Precedence() == token.EQL.Precedence() && (isLevel(n.X) && isOldNumber(n.Y) || isLevel(n.Y) && isOldNumber(n.X))
	case *ast.KeyValueExpr:
		return isLevel(n.Key) && isOldNumber(n.Value)
	case *ast.AssignStmt:
		return isLevel(n.Lhs[0]) && isOldNumber(n.Rhs[0])
	case *ast.BasicLit:
		found := levelText.FindStringSubmatch(n.Value)
		return found != nil && isOldNumber(&ast.BasicLit{Value: found[1]})
	}
	return l.isOldName(n)
}

func (l levels) count(parsed ast.Node) (found int) {
	ast.Inspect(parsed, func(n ast.Node) bool {
		if l.names(n) {
			found++
		}
		return true
	})
	return found
}

// No cluster serves below feature.Oldest, so the lower levels matter only to the replay of stored logs.
func TestOnlyTheEngineNamesOldLevels(t *testing.T) {
	l := findLevels(t)
	eachFile(t, 0, func(file string, parsed *ast.File) {
		exempt := path.Dir(file) == "test/layers" ||
			slices.ContainsFunc(mayNameOldLevels, func(prefix string) bool { return strings.HasPrefix(file, prefix) })
		if n := l.count(parsed); n > 0 && !exempt {
			t.Errorf("%s names a feature level below %d in %d places", file, feature.Oldest, n)
		}
	})
}

func TestOldLevelsAreFound(t *testing.T) {
	l := findLevels(t)
	for source, want := range map[string]int{
		"feature.Level8": 1, "kv.FirstLevel": 1, "n.FeatureLevel() < 4": 1, "Status{Level: 3}": 1, `"needs feature level 5"`: 1,
		"feature.Level9": 0, "s.Level == 0": 0, "s.Level < feature.Oldest": 0, `"feature level 10"`: 0,
	} {
		parsed, err := parser.ParseExpr(source)
		if err != nil {
			t.Fatal(err)
		}
		if got := l.count(parsed); got != want {
			t.Errorf("%s: found %d, want %d", source, got, want)
		}
	}
}

// A group asks feature.Rules what applies.
func TestGroupsCompareNoLevel(t *testing.T) {
	eachFile(t, 0, func(file string, parsed *ast.File) {
		if !strings.HasPrefix(file, "engine/internal/groups/") || strings.HasSuffix(file, "_test.go") {
			return
		}
		ast.Inspect(parsed, func(n ast.Node) bool {
			if e, ok := n.(*ast.BinaryExpr); ok && (isLevel(e.X) || isLevel(e.Y)) {
				t.Errorf("%s has %s: name the rule in engine/feature/rules.go", file, types.ExprString(e))
			}
			return true
		})
	})
}
