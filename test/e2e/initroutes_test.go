package e2e

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestInitRoutes pushes to the route of `tercet init --push`, in each framework's production build.
func TestInitRoutes(t *testing.T) {
	testenv.Integration(t)
	for name, c := range map[string]struct {
		files        map[string]string
		build, entry string
	}{
		"hono":    {map[string]string{"package.json": `{"type": "module", "dependencies": {"hono": "5"}}`}, "", "server.js"},
		"fastify": {map[string]string{"package.json": `{"dependencies": {"fastify": "5"}}`}, "", "server.js"},
		"sveltekit": {map[string]string{
			"package.json": `{"type": "module", "devDependencies": {"@sveltejs/kit": "3"}, "dependencies": {"@vercel/queue": "0.12"}}`,
			"src/app.html": "%sveltekit.head%<div>%sveltekit.body%</div>",
			"vite.config.js": `import adapter from "@sveltejs/adapter-node";
				import { sveltekit } from "@sveltejs/kit/vite";
				export default { plugins: [sveltekit({ adapter: adapter() })] };`,
		}, "vite build", "build"},
		"nuxt": {map[string]string{
			"package.json": `{"type": "module", "dependencies": {"nuxt": "4"}}`, "tsconfig.json": "{}",
			"app/app.vue": "<template><p /></template>",
		}, "nuxt build", ".output/server/index.mjs"},
	} {
		t.Run(name, func(t *testing.T) {
			url := harness.Start(t, harness.Options{Nodes: 1, Args: pushArgs}).Leader().URL()
			port := fmt.Sprint(harness.FreePorts(t, 1))
			p := newProject(t, directoryBeside(t, "routes", name), c.files).with("TERCET_SERVER="+url, "TERCET_URL="+url,
				"HOST=127.0.0.1", "PORT="+port, "APP_URL=http://127.0.0.1:"+port, "NODE_ENV=production", "NUXT_TELEMETRY_DISABLED=1",
				"TERCET_WEBHOOK_SECRET="+pushSecret, "WEBHOOK_SECRET=for another service")
			p.run("tercet init --push", "PATH=../../node_modules/.bin:$PATH", c.build)
			if name == "hono" {
				p.run(`sed -i 's|^const app = .*|import { csrf } from "hono/csrf"; & app.use(csrf());|' server.js; grep -q csrf server.js`)
			}
			app := p.start("exec node " + c.entry)
			p.await(app, "(?i)listening")
			if out := p.run("tercet apply -f tercet.yaml --prune"); strings.Contains(out, "WARNING") {
				t.Error(out)
			}
			p.await(app, "order 1, message "+p.run(`tercet send orders '{"id": 1}'`)+", delivery 1")
			for _, size := range []int{60_000, 900_000} {
				id := p.run(fmt.Sprintf(`printf '{"id": 2, "note": "%%%ds"}' | tercet send orders`, size))
				p.await(app, "order 2, message "+id+", delivery 1")
			}
			pushUnsigned(t, "http://127.0.0.1:"+port+"/api/queues/process-order", nil)
			id := p.run("tercet send orders null") // the sample handler throws
			harness.Until(t, time.Minute, "the error and its place", func() error {
				if out := p.run("tercet message show orders " + id); !regexp.MustCompile(`TypeError.*\(at .*process-order`).MatchString(out) {
					return errors.New(out)
				}
				return nil
			})
		})
	}
}
