package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestDependenciesAreDocumented compares go.mod's direct requirements with docs/development/dependencies.md.
func TestDependenciesAreDocumented(t *testing.T) {
	mod, err := os.ReadFile("../../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	doc, err := os.ReadFile("../../docs/development/dependencies.md")
	if err != nil {
		t.Fatal(err)
	}
	required := submatches(regexp.MustCompile(`(?m)^\t(\S+) v\S+$`), mod)
	documented := submatches(regexp.MustCompile("(?m)^\\| `([^`]+)` \\|"), doc)
	if len(required) < 10 {
		t.Fatalf("found only %d requirements in go.mod", len(required))
	}
	slices.Sort(required)
	slices.Sort(documented)
	if !slices.Equal(required, documented) {
		t.Errorf("go.mod requires\n%v\ndocs/development/dependencies.md explains\n%v", required, documented)
	}
}

// TestLockFilesNameNoRegistry: npm writes the address of whatever registry a machine uses into lock files, unless it is told not to
// beside each package.
func TestLockFilesNameNoRegistry(t *testing.T) {
	packages := 0
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (d.Name() == "node_modules" || d.Name() == ".next" || d.Name() == "dist"): // made by installs and builds
			return fs.SkipDir
		case d.Name() == "package.json":
			packages++
			config, err := os.ReadFile(filepath.Join(filepath.Dir(path), ".npmrc"))
			if err != nil || !strings.Contains(string(config), "omit-lockfile-registry-resolved=true\n") {
				t.Errorf("%s has no .npmrc beside it that keeps addresses out of its lock file: %v", path, err)
			}
		case d.Name() == "package-lock.json":
			lock, err := os.ReadFile(path)
			if err != nil || strings.Contains(string(lock), `"resolved": "http`) {
				t.Errorf("%s names a registry: %v", path, err)
			}
		}
		return nil
	})
	if err != nil || packages == 0 {
		t.Fatalf("%d packages found: %v", packages, err)
	}
}

func submatches(re *regexp.Regexp, text []byte) []string {
	var all []string
	for _, m := range re.FindAllSubmatch(text, -1) {
		all = append(all, string(m[1]))
	}
	return all
}
