// Package layers checks that imports point down, and that only the engine names old feature levels. The
// rules that are no order are in .golangci.yml.
package layers

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

// An order lists layers, lowest first. A package may not import one of a higher layer.
type order struct {
	// root precedes each directory.
	root string
	// A layer is a list of directories. A package belongs to the longest one that contains it.
	layers []string
	// tested lists the directories whose tests must keep the order too.
	tested string
}

var orders = []order{
	// The floors of docs/development/architecture.md. Tests of compat may also use the HTTP protocol.
	{tested: "internal wal engine raft server bench", layers: []string{
		"internal clients", "wal", "engine", "raft", "compat", "server", "bench", "cmd",
	}},
	// With the order above, neither imports the other.
	{tested: ".", layers: []string{"engine", "wal"}},
	// Tests may use the harness and the examples, and only they.
	{layers: []string{".", "test examples"}},
	{tested: ".", layers: []string{".", "cmd"}},
	{root: "server", layers: []string{".", "daemon", "node client celltest"}},
	{root: "engine", tested: "proto internal", layers: strings.Fields(`internal/order proto internal/storage/store
		internal/storage/block internal/session internal/document internal/messages/topic
		internal/messages/idempotency internal/groups/ledger internal/groups/rate internal/groups/life
		internal/groups/cursor internal/groups/consumer internal/groups/unacked internal/groups/group
		internal/groups/backlog internal/groups/keyed internal/groups/waiter internal/messages/delay`)},
	// These are above all the engine's other packages.
	{root: "engine/internal", tested: ".", layers: strings.Fields(`. messages/upload keyspace messages/publish shard
		commands/queue commands/keys commands/stream commands/apply checkpoint speculation scrub`)},
}

// match returns the length of the longest of dirs that contains a package, or 0.
func (o order) match(dirs, pkg string) (longest int) {
	for dir := range strings.FieldsSeq(dirs) {
		dir = path.Join(o.root, dir)
		if dir == "." || strings.HasPrefix(pkg+"/", dir+"/") {
			longest = max(longest, len(dir))
		}
	}
	return longest
}

// rank returns the index of a package's layer, or -1.
func (o order) rank(pkg string) int {
	rank, longest := -1, 0
	for i, dirs := range o.layers {
		if n := o.match(dirs, pkg); n > longest {
			rank, longest = i, n
		}
	}
	return rank
}

func forbidden(file, imported string) bool {
	pkg := path.Dir(file)
	return slices.ContainsFunc(orders, func(o order) bool {
		exempt := strings.HasSuffix(file, "_test.go") && o.match(o.tested, pkg) == 0
		return !exempt && o.rank(pkg) >= 0 && o.rank(imported) > o.rank(pkg)
	})
}

const repository = "../.."

// eachFile parses the repository's Go files.
func eachFile(t *testing.T, mode parser.Mode, visit func(file string, parsed *ast.File)) {
	files := 0
	err := fs.WalkDir(os.DirFS(repository), ".", func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", "bin", "node_modules", "testdata"}, entry.Name()) {
			return fs.SkipDir
		}
		if path.Ext(file) != ".go" {
			return nil
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), path.Join(repository, file), nil, mode|parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		files++
		visit(file, parsed)
		return nil
	})
	if err != nil || files == 0 {
		t.Fatalf("parsed %d files: %v", files, err)
	}
}

func TestImportsPointDown(t *testing.T) {
	eachFile(t, parser.ImportsOnly, func(file string, parsed *ast.File) {
		for _, spec := range parsed.Imports {
			imported, own := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), "tercet.dev/tercet/")
			if own && forbidden(file, imported) {
				t.Errorf("%s imports %s, which is in a higher layer", file, imported)
			}
		}
	})
}

func TestEveryLayerExists(t *testing.T) {
	for _, o := range orders {
		for dir := range strings.FieldsSeq(strings.Join(o.layers, " ") + " " + o.tested) {
			if _, err := os.Stat(path.Join(repository, o.root, dir)); err != nil {
				t.Error(err)
			}
		}
	}
}

func TestUpwardImportsAreFound(t *testing.T) {
	for file, imported := range map[string]string{
		"engine/a.go":                            "wal/disk",
		"wal/a_test.go":                          "engine",
		"internal/limits/a.go":                   "engine/kv",
		"raft/a_test.go":                         "server/servertest",
		"compat/gateway/a.go":                    "server/wire",
		"bench/a.go":                             "test/harness",
		"server/push/a.go":                       "server/client",
		"test/e2e/a_test.go":                     "cmd/tercet",
		"engine/internal/order/a.go":             "engine/proto",
		"engine/internal/groups/group/a_test.go": "engine/internal/commands/keys",
	} {
		if !forbidden(file, imported) {
			t.Errorf("%s may import %s", file, imported)
		}
	}
}
