package clientcmd

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

func TestApplyWarnsOfAMissingRouteFile(t *testing.T) {
	c := wholeNode(t)
	const route = "app/api/orders/route.ts"
	for _, test := range []struct {
		key, file string
		warns     bool
	}{
		{route, "app/api/renamed/route.ts", true},
		{route, "src/app/api/renamed/route.ts", true},
		{"src/" + route, "src/app/page.tsx", true},
		{"pages/api/old.ts", route, true},
		{"api/orders.py", "api/renamed.py", true},
		{"api/orders.py", "api/orders.py", false},
		{route, route, false},
		{"./" + route, "src/" + route, false},
		{`app\api\orders\route.ts`, route, false},
		{route, "app/api/orders/route.js", false},
		{"app/**/route.ts", route, false},
		{route, "package.json", false},
		{"api/orders.js", "app/server.js", false},
	} {
		const functions = `{"functions": {"app/other/route.ts": {"maxDuration": 5},
			%q: {"experimentalTriggers": [{"type": "queue/v2beta", "topic": "orders"}]}}}`
		dir := t.TempDir()
		if err := os.CopyFS(dir, fstest.MapFS{
			test.file:     {},
			"vercel.json": {Data: fmt.Appendf(nil, functions, test.key)},
			"tercet.yaml": {Data: []byte("source: shop\nstrict: true\nvercel: [{app: 'http://127.0.0.1:3000'}]")},
		}); err != nil {
			t.Fatal(err)
		}
		code, _, stderr := c.pipe("", "apply", "--dry-run", "-f", filepath.Join(dir, "tercet.yaml"))
		named := strings.Contains(stderr, "vercel.json:2: "+test.key+" does not exist")
		if code != 0 || named != test.warns || strings.Contains(stderr, "app/other") {
			t.Errorf("%+v: exit %d: %s", test, code, stderr)
		}
	}
}
