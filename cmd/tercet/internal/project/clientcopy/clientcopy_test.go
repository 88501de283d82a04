package clientcopy

import (
	"os"
	"path"
	"regexp"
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

func TestJavaScriptCopyHasWhatItImports(t *testing.T) {
	specifier := regexp.MustCompile(`(?m)(?:from |require\()["']([.@][^"']+)["']\)?;$`)
	for _, j := range []JavaScript{{}, {CommonJS: true}, {TypeScript: true, Extension: ".ts"}} {
		for _, j.Push = range []bool{false, true} {
			j.Worker = !j.Push
			files, imports := j.Files(), 0
			for _, f := range files {
				for _, match := range specifier.FindAllStringSubmatch(f.Content, -1) {
					imports++
					target := path.Join(path.Dir(f.Path), match[1])
					copied := slices.ContainsFunc(files, func(f File) bool { return f.Path == target })
					if !copied && (!j.Push || match[1] != "@vercel/queue") {
						t.Errorf("%+v: %s imports %s", j, f.Path, match[1])
					}
				}
			}
			if imports == 0 {
				t.Errorf("%+v: found no imports", j)
			}
		}
	}
}
