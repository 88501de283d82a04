package initcmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/buildinfo"
)

func TestUpdate(t *testing.T) {
	for _, c := range []struct {
		given             files
		folder, extension string
	}{
		{files{"package.json": "{}"}, "lib/tercet/", ".js"},
		{files{"package.json": `{"dependencies": {"next": "16"}}`, "tsconfig.json": "{}", "src/x": ""}, "src/lib/tercet/", ".ts"},
		{files{"pyproject.toml": "[project]\nname = 'shop'", "src/shop/__init__.py": ""}, "src/shop/tercet_queue/", ".py"},
	} {
		dir := writeFiles(t, t.TempDir(), c.given)
		expect := func(succeeds bool, part string, flags ...string) {
			t.Helper()
			if code, out, stderr := run(append(flags, dir)...); (code == 0) != succeeds || !strings.Contains(out+stderr, part) {
				t.Fatalf("%s %v: exit %d: %s%swant %s", c.folder, flags, code, out, stderr, part)
			}
		}
		expect(false, "has no copy", "--update")
		expect(true, "created")
		module := func(name string) string { return c.folder + name + c.extension }
		current := content(dir, module("client"))
		of := func(version string) string { return strings.Replace(current, buildinfo.SourceVersion(), version, 1) }
		check := func(when, want string, outdated bool) {
			t.Helper()
			if got := content(dir, module("client")); got != want || Outdated(dir) != outdated {
				t.Fatalf("%s, %s: outdated is %t, and the file begins with %.80q", c.folder, when, Outdated(dir), got)
			}
		}
		check("at first", current, false)

		writeFiles(t, dir, files{module("client"): of("0.10.0"), module("gone"): of("0.10.0"), module("mine"): "x", "tsconfig.json": "{}"})
		check("from an earlier version", of("0.10.0"), true)
		expect(true, "removed "+module("gone"), "--update")
		check("updated", current, false)

		for text, why := range map[string]string{"edited": module("client"), of("0.9.0"): "is from a Tercet before 0.10.0"} {
			writeFiles(t, dir, files{module("client"): text, module("gone"): of("0.9.0")})
			expect(false, why, "--update")
			check("refused", text, text != "edited")
			expect(true, "removed "+module("gone"), "--update", "--force")
			check("forced", current, false)
		}

		writeFiles(t, dir, files{module("client"): of("100.0.0")})
		expect(false, "later version", "--update")
		check("from a later version", of("100.0.0"), false)
		if _, err := os.Stat(filepath.Join(dir, module("mine"))); err != nil {
			t.Error(err)
		}
	}
}
