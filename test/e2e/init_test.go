package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire/preview"
	"tercet.dev/tercet/test/harness"
)

// A project is a directory with the installed packages, in which a user types commands.
type project struct {
	t   *testing.T
	dir string
	env []string
}

func newProject(t *testing.T, dir string, files map[string]string) project {
	bin := t.TempDir()
	if err := os.Symlink(harness.Binary(t), filepath.Join(bin, "tercet")); err != nil {
		t.Fatal(err)
	}
	for name, text := range files {
		os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o777)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o666); err != nil {
			t.Fatal(err)
		}
	}
	return project{t, dir, []string{
		"PATH=" + bin + ":" + os.Getenv("PATH"), "XDG_CONFIG_HOME=" + t.TempDir(), "NEXT_TELEMETRY_DISABLED=1", "npm_config_offline=true",
		"npm_config_update_notifier=false",
	}}
}

func (p project) with(env ...string) project {
	p.env = slices.Concat(p.env, env)
	return p
}

// start runs commands in a new shell.
func (p project) start(commands ...string) *harness.Process {
	return harness.StartProcess(p.t, filepath.Join(p.t.TempDir(), "log"), p.dir, p.env, "bash", "-ec", strings.Join(commands, "\n"))
}

func (p project) run(commands ...string) string {
	p.t.Helper()
	shell := p.start(commands...)
	if code, err := shell.WaitExit(3 * time.Minute); code != 0 || err != nil {
		p.t.Fatalf("%q: exit %d, %v\n%s", commands, code, err, shell.Log())
	}
	return strings.TrimSpace(shell.Log())
}

// await returns the first match of a pattern in a process's output.
func (p project) await(process *harness.Process, pattern string) (match string) {
	p.t.Helper()
	harness.Until(p.t, 3*time.Minute, pattern, func() error {
		if !process.Alive() {
			p.t.Fatalf("the process has ended:\n%s", process.Log())
		}
		match = regexp.MustCompile(pattern).FindString(process.Log())
		if match == "" {
			return fmt.Errorf("the output is:\n%s", process.Log())
		}
		return nil
	})
	return match
}

// startDev runs a `tercet dev` command on free ports. It returns the project as a client of that cluster.
func (p project) startDev(command string) (_ project, dev *harness.Process, appURL string) {
	port, appURL := harness.FreePorts(p.t, 6), fmt.Sprint("http://localhost:", harness.FreePorts(p.t, 1))
	dev = p.with(fmt.Sprint("TERCET_HTTP_PORT=", port), fmt.Sprint("TERCET_PEER_PORT=", port+3), "TERCET_VALKEY_PORT=0").
		start("exec " + strings.Replace(command, "http://localhost:3000", appURL, 1))
	p.t.Cleanup(func() { p.interrupt(dev) })
	p.await(dev, "pushing orders|group .*process-order")
	return p.with(fmt.Sprint("TERCET_SERVER=http://127.0.0.1:", port)), dev, appURL
}

func (p project) interrupt(dev *harness.Process) {
	dev.Signal(syscall.SIGINT)
	if code, err := dev.WaitExit(time.Minute); code != 0 || err != nil {
		p.t.Errorf("tercet dev: exit %d, %v\n%s", code, err, dev.Log())
	}
}

// withContext turns on a cluster's authentication, and selects it with a token that is in the file $ROOT.
func (p project) withContext(url string) project {
	token := filepath.Join(p.t.TempDir(), "token")
	p = p.with("ROOT="+token, "NODE_URL="+url)
	p.run(`tercet token create root --scope admin,publish,receive --allow-open-valkey --server "$NODE_URL" >"$ROOT"`,
		`tercet context set prod --server "$NODE_URL" --token-file "$ROOT"`, "tercet context use prod")
	return p
}

func repositoryFile(t *testing.T, name string) string {
	text, err := os.ReadFile("../../" + name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// pageSteps returns the commands in a section of the manual.
func pageSteps(t *testing.T, page, heading string, most int) []string {
	_, section, _ := strings.Cut(page, "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	script := strings.TrimSpace(regexp.MustCompile(` +# .*`).ReplaceAllString(codeBlocks(section)["sh"], ""))
	commands := regexp.MustCompile(`\n|;|&&`).Split(script, -1)
	if script == "" || len(commands) > most {
		t.Fatalf("%s: want 1 to %d steps: %q", heading, most, commands)
	}
	return commands
}

// TestNextJSPage runs the commands of docs/nextjs.md in an empty project, and edits no file.
func TestNextJSPage(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	node := harness.Start(t, harness.Options{Nodes: 1, Args: pushArgs}).Leader()
	port := harness.FreePorts(t, 2)
	page := strings.NewReplacer("https://queue.example.com", node.URL(), "https://shop.example.com", fmt.Sprint("http://127.0.0.1:", port),
		"https://pr-12.shop.example.com", fmt.Sprint("http://127.0.0.1:", port+1), "3001", fmt.Sprint(port+1)).Replace(repositoryFile(t, "docs/nextjs.md"))
	steps := func(heading string, most int) []string { return pageSteps(t, page, heading, most) }
	p := newProject(t, applicationDir(t, "empty"), map[string]string{
		"package.json":    regexp.MustCompile(`next (dev|start)`).ReplaceAllString(repositoryFile(t, "examples/nextjs/package.json"), "$0 -H 127.0.0.1"),
		"tsconfig.json":   repositoryFile(t, "examples/nextjs/tsconfig.json"),
		"next.config.mjs": "export default { trailingSlash: true };",
	})

	first := steps("Handle a message", 3)
	if out := p.run(first[0]); !strings.Contains(out, first[1]) || !strings.Contains(out, first[2]) {
		t.Fatalf("tercet init does not print %q:\n%s", first[1:], out)
	}
	local, dev, appURL := p.startDev(first[1])
	p.await(dev, "Ready")
	p.await(dev, "order 1, message "+local.run(first[2]))
	p.interrupt(dev)
	if strings.Contains(dev.Log(), "vercel.json") {
		t.Errorf("the SDK's advice would hide the route on Vercel:\n%s", dev.Log())
	}
	if res, err := http.Get(appURL); err == nil {
		res.Body.Close()
		t.Error("the application has outlived tercet dev")
	}

	p = p.withContext(node.URL()).with(fmt.Sprint("PORT=", port))
	p.run("mkdir -p .next/cache") // in CI, Next.js warns if it is missing
	deploy := func(heading, changes string) *harness.Process {
		app := p.start(append(steps(heading, 6), "wait")...)
		t.Cleanup(func() { _ = syscall.Kill(-app.PID, syscall.SIGKILL) }) // the shell's process group has the server
		p.await(app, changes+", 0 deleted")
		p.await(app, "Ready")
		if regexp.MustCompile(`WARNING|⚠|encountered`).MatchString(app.Log()) {
			t.Errorf("%s:\n%s", heading, app.Log())
		}
		return app
	}
	production, branch := deploy("Deploy", "2 created, 0 changed"), deploy("Preview a branch", "2 created, 0 changed")
	syscall.Kill(-branch.PID, syscall.SIGKILL)
	branch.WaitExit(time.Minute)
	branch = deploy("Preview a branch", "0 created, 1 changed")
	p.await(production, "order 2, message "+p.run(`tercet send orders '{"id": 2}'`))
	p.await(branch, "order 3, message "+p.run(`tercet send preview__shop-pr-12__orders '{"id": 3}'`))
	pushUnsigned(t, fmt.Sprintf("http://127.0.0.1:%d/api/queues/process-order/", port), nil)
	p.run(steps("Delete the preview", 1)...)

	p.run("tercet send orders null") // the sample handler throws
	retry := steps("Retry after a fix", 2)
	parkedAfter := func(hours int) string {
		body := strings.NewReader(fmt.Sprintf(`{"seconds":%d,"waitSeconds":60}`, hours*3600))
		header := map[string]string{"Content-Type": "application/json", "Authorization": "Bearer " + p.run(`cat "$ROOT"`)}
		want(t, "advance the clock", client(t, node).Do(t.Context(), "POST", "/v1/clock/advance", header, body), http.StatusOK, "")
		return p.run(retry[0])
	}
	if out := parkedAfter(5); strings.Contains(out, "TypeError") {
		t.Errorf("the retries ended within five hours: %s", out)
	}
	if out := parkedAfter(3); !regexp.MustCompile(`TypeError: .* \(at app/api/queues/process-order/route.ts:7\)`).MatchString(out) {
		t.Errorf("after eight hours, the dead letters are: %s", out)
	}
	if out := p.run(retry[1]); !strings.Contains(out, "1 redriven") {
		t.Error(out)
	}
	if left := p.run("tercet topic list", "tercet subscription list", "tercet token list"); strings.Contains(left, "pr-12") {
		t.Errorf("the preview is not gone:\n%s", left)
	}
	for _, app := range []*harness.Process{production, branch} {
		if strings.Count(app.Log(), ", delivery ") != 1 {
			t.Errorf("want one order:\n%s", app.Log())
		}
	}
}

// TestInitExpress starts a CommonJS project with the command that `tercet dev` prints.
//
//tier:processes
func TestInitExpress(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	p := newProject(t, applicationDir(t, "empty"), map[string]string{"package.json": `{"dependencies": {"express": "5"}}`})
	p.run("tercet init")
	p, dev, _ := p.startDev("tercet dev --app http://localhost:3000")
	app := p.start(p.await(dev, "TERCET_URL=.*\n"))
	p.await(app, "listening")
	p.await(app, "order 1, message "+p.run(`tercet send orders '{"id": 1}'`))
	if out := p.run("git init -q", "git status --short"); strings.Contains(out, "tercet-data") {
		t.Errorf("Git would commit the signing secret:\n%s", out)
	}
}

//tier:processes
func TestInitHelper(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	prefixes := map[string]string{}
	for _, name := range []string{"pr-1", "Fix/é_😀.$&", "__"} {
		prefixes[name], _ = preview.Prefix(name)
	}
	encoded, _ := json.Marshal(prefixes)
	url := harness.Start(t, harness.Options{Nodes: 1, Args: pushArgs}).Leader().URL()
	p := newProject(t, application(t, "express"), nil).with("TERCET_SERVER="+url, "TERCET_URL="+url, "WEBHOOK_SECRET="+pushSecret,
		"NODE_ENV=production", "PREFIXES="+string(encoded), fmt.Sprint("CLOSED_URL=http://localhost:", harness.FreePorts(t, 1)))
	out := p.run("export TERCET_TOKEN=$(tercet token create root --scope admin,publish,receive --allow-open-valkey)",
		"export PUBLISH_TOKEN=$(tercet token create sender --scope publish)", "node --test --test-reporter=tap helper.test.js")
	if !strings.Contains(out, "\n# pass 10\n") {
		t.Error(out)
	}
}
