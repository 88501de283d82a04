package clientcopy

import (
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/buildinfo"
)

func TestOriginOf(t *testing.T) {
	for _, f := range []File{Python()[0], JavaScript{Worker: true}.Files()[0]} {
		version := func(v string) string { return strings.Replace(f.Content, buildinfo.SourceVersion(), v, 1) }
		for text, want := range map[string]Origin{
			f.Content: Replaceable,
			strings.ReplaceAll(f.Content, "\n", "\r\n"): Replaceable,
			version("0.10.0-dev"):                       Replaceable,
			version("0.9.10"):                           TooOld,
			version("100.0.0-dev"):                      Newer,
			f.Content + "x":                             User,
			"// Licence\n" + f.Content:                  User,
			"":                                          User,
		} {
			if got := OriginOf(text); got != want {
				t.Errorf("%.120q…: origin %d, want %d", text, got, want)
			}
		}
	}
}

func TestPackagesHaveTercetsVersion(t *testing.T) {
	version := buildinfo.SourceVersion()
	for name, want := range map[string]string{
		"js/package.json":       `"version": "` + version + `"`,
		"python/pyproject.toml": `version = "` + strings.Replace(version, "-dev", ".dev0", 1) + `"`,
	} {
		if text, err := os.ReadFile("../../../../../clients/" + name); !strings.Contains(string(text), want) {
			t.Errorf("clients/%s lacks %s (%v)", name, want, err)
		}
	}
}

// TestJoinedNames checks that the JavaScript library's modules can be joined: in a file, each name means one thing.
func TestJoinedNames(t *testing.T) {
	for _, module := range sourceModules() {
		if rest := linkLine.ReplaceAllString(source("js/src/"+module+".ts"), ""); strings.Contains(rest, "\nimport ") {
			t.Errorf("%s has an import that is not of the form `import { a, b } from \"c\";`, on one line", module)
		}
		if fileOf(module) != module {
			continue
		}
		j := join(module, ".ts")
		names := slices.Collect(maps.Values(j.namespaces))
		for _, match := range declaration.FindAllStringSubmatch(j.body, -1) {
			names = append(names, match[3])
		}
		for _, imported := range slices.Concat(slices.Collect(maps.Values(j.imports))...) {
			names = append(names, imported[strings.LastIndex(imported, " ")+1:])
		}
		slices.Sort(names)
		for i := 1; i < len(names); i++ {
			if names[i] == names[i-1] {
				t.Errorf("two modules of the file %s have the name %s", module, names[i])
			}
		}
	}
}
