package initcmd

import (
	"strings"
	"testing"
)

func TestInitRequiresNode(t *testing.T) {
	const engines = `"engines": { "node": ">=26" }`
	for _, c := range []struct {
		before, after string
		advises       bool
	}{
		{before: `{}`, after: `{ ` + engines + `}`},
		{before: "{\n  \"name\": \"a}\"\n}\n", after: "{\n  \"name\": \"a}\",\n  " + engines + "\n}\n"},
		{before: "{\r\n\t\"scripts\": {}\r\n}", after: "{\r\n\t\"scripts\": {},\r\n\t" + engines + "\r\n}"},
		{before: `{"engines": {"node": "26.x"}}`},
		{before: `{"engines": {"pnpm": "12"}}`, advises: true},
		{before: "\ufeff{}", advises: true},
	} {
		if c.after == "" {
			c.after = c.before
		}
		dir := writeFiles(t, t.TempDir(), files{"package.json": c.before})
		for range 2 {
			code, out, stderr := run(dir)
			if got := content(dir, "package.json"); code != 0 || got != c.after || strings.Contains(out, "engines.node") != c.advises {
				t.Errorf("%q has become %q, with exit code %d:\n%s%s", c.before, got, code, out, stderr)
			}
		}
	}
}
