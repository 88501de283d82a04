package e2e

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestWorkersPage runs the commands of docs/workers.md in empty projects, and edits no file.
//
//tier:processes
func TestWorkersPage(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	const handled = `order %d, message \S+, delivery 1`
	for name, c := range map[string]struct {
		files                     map[string]string
		heading, command, handled string
	}{
		"commonjs":   {map[string]string{"package.json": `{}`}, "Handle a message", "node worker.js", handled},
		"typescript": {typeScriptProject, "Handle a message", "node --import tsx worker.ts", handled},
		"exec":       {nil, "Any other language", "tercet receive orders --group process-order --worker --exec-timeout 5m --shutdown-timeout 10s --exec cat", `\{"id": %d\}`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node := harness.Start(t, harness.Options{Nodes: 1}).Leader()
			down := fmt.Sprint("http://127.0.0.1:", harness.FreePorts(t, 1))
			page := strings.NewReplacer("https://q1.example.com:7300", down, "https://q2.example.com:7300", node.URL(), "https://q3.example.com:7300", down,
				"node worker.js", c.command).Replace(repositoryFile(t, "docs/workers.md"))
			p := newProject(t, applicationDir(t, "worker"), c.files)

			first := pageSteps(t, page, c.heading, 3)
			if out := p.run(first[0]); !strings.Contains(out, ":\n\n  "+first[1]) || !strings.Contains(out, first[2]) {
				t.Fatalf("tercet init does not print %q:\n%s", first[1:], out)
			}
			local, dev, _ := p.startDev(first[1])
			local.run(first[2])
			p.await(dev, fmt.Sprintf(c.handled, 1))
			p.interrupt(dev)

			p = p.withContext(node.URL())
			deploy := pageSteps(t, page, "Deploy", 6)
			deploy[len(deploy)-1] = "exec env " + deploy[len(deploy)-1]
			worker := p.start(deploy...)
			p.await(worker, "2 created")
			p.run(`tercet send orders '{"id": 2}'`)
			p.await(worker, fmt.Sprintf(c.handled, 2))
			worker.Signal(syscall.SIGTERM)
			if code, err := worker.WaitExit(time.Minute); code != 0 || err != nil || strings.Contains(worker.Log(), "WARNING") {
				t.Errorf("exit %d, %v\n%s", code, err, worker.Log())
			}
			state := p.run("tercet topic show orders -o json", "tercet group show orders process-order -o json")
			for _, want := range []string{`"retentionDefaultSeconds":604800`, `"maxDeliveries":32`, `"park":null`, `"acknowledged":1`} {
				if !strings.Contains(state, want) {
					t.Errorf("want %s in %s", want, state)
				}
			}
		})
	}
}

var typeScriptProject = map[string]string{
	"package.json": `{"type": "module", "dependencies": {"tsx": "4", "@types/node": "26"}}`,
	"tsconfig.json": `{"compilerOptions": {"module": "nodenext", "target": "es2020", "lib": ["es2020"], "types": [], "skipLibCheck": true,
		"strict": true, "noUncheckedIndexedAccess": true, "exactOptionalPropertyTypes": true, "noUnusedLocals": true,
		"verbatimModuleSyntax": true, "erasableSyntaxOnly": true}}`,
	"shared.ts": `import type { MessageHandler } from "@vercel/queue";
		import { consume } from "./lib/tercet/consume.js";
		export const serve = (pushed: MessageHandler<{ id: number }>) => consume("orders", "g", pushed);`,
}

// TestInitWorkerTypes checks the worker's TypeScript, which no example has, and that it takes a handler of the SDK.
//
//tier:processes
func TestInitWorkerTypes(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	newProject(t, applicationDir(t, "types"), typeScriptProject).run("tercet init", "PATH=../../node_modules/.bin:$PATH", "tsc --noEmit", "eslint .")
}

// TestCopiesAreSound checks the modules that init copies as strictly as their source, and loads each form of them.
func TestCopiesAreSound(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	const tsc = `sed -i /@ts-nocheck/d lib/tercet/*; ../../node_modules/.bin/tsc --ignoreConfig --noEmit --strict --module nodenext --target es2025 --lib es2025 --types node `
	const names = `node -e 'import("./lib/tercet/%s.js").then((m) => console.log(Object.keys(m).filter((name) => !/^(default|module.exports)$/.test(name)).join()))'`
	for _, system := range []string{"module", "commonjs"} {
		files := map[string]string{"package.json": fmt.Sprintf(`{"type": %q, "dependencies": {"express": "5"}}`, system)}
		p := newProject(t, applicationDir(t, "copy"), files)
		p.run("tercet init --worker", "tercet init --push", tsc+"lib/tercet/*.d.ts")
		for _, entry := range []string{"index", "send", "consume", "testing", "push"} {
			want := clientPackage(t).run(strings.Replace(fmt.Sprintf(names, entry), "lib/tercet", "dist/esm", 1))
			if got := p.run(fmt.Sprintf(names, entry)); got != want {
				t.Errorf("%s, %s: the copy exports %s, and the package %s", system, entry, got, want)
			}
		}
	}
	files := map[string]string{"package.json": `{"type": "module", "dependencies": {"express": "5"}}`, "tsconfig.json": "{}"}
	newProject(t, applicationDir(t, "copy"), files).run("tercet init --worker", "tercet init --push", tsc+"--verbatimModuleSyntax lib/tercet/*")
}

// TestInitWorkerOptions covers what the JavaScript worker has beyond the contract of test/workers.
func TestInitWorkerOptions(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	url := harness.Start(t, harness.Options{Nodes: 1}).Leader().URL()
	compileClientModules(t)
	p := newProject(t, application(t, "worker"), nil).with("TERCET_URL=" + url)
	if out := p.run("node --test --test-reporter=tap options.test.js"); !strings.Contains(out, "\n# pass 9\n") {
		t.Error(out)
	}
}
