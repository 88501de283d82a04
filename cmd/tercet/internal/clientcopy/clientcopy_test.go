package clientcopy

import (
	"os"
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
			version("0.8.10"):          Replaceable,
			version("100.0.0-dev"):     Newer,
			f.Content + "x":            User,
			"// Licence\n" + f.Content: User,
			"":                         User,
		} {
			if got := OriginOf(f.Path, text); got != want {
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
		if text, err := os.ReadFile("../../../../clients/" + name); !strings.Contains(string(text), want) {
			t.Errorf("clients/%s lacks %s (%v)", name, want, err)
		}
	}
}
