package e2e

import (
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestReleasedProjects runs the files that 0.8.0's init wrote against this server. Then it updates their client, and
// the unchanged handlers read a message that the old client has queued.
func TestReleasedProjects(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	released := harness.BinaryOfRelease(t, "0.8.0")
	url := harness.Start(t, harness.Options{Nodes: 1, Args: pushArgs}).Leader().URL()
	for name, c := range map[string]struct{ file, text, start, ready, send string }{
		"worker": {"package.json", `{}`, "node worker.js", "created", `node -e 'require("./lib/tercet/send").send("orders", {id: %d})'`},
		"push": {
			"package.json", `{"type": "module", "dependencies": {"express": "5"}}`, "node server.js", "listening",
			`node -e 'import("./lib/tercet.js").then(({send}) => send("orders", {id: %d}))'`,
		},
		"python": {"requirements.txt", "", "python -m queue_worker", "created", `python -c 'from tercet_queue import send; send("orders", {"id": %d})'`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			port := harness.FreePorts(t, 1)
			p := newProject(t, applicationDir(t, "released"), map[string]string{c.file: c.text})
			p = p.with(strings.Replace(p.env[0], "PATH=", "PATH="+harness.PythonBin(t, "test/python")+":", 1),
				"RELEASED="+released, "TERCET_URL="+url, "TERCET_SERVER="+url, "TERCET_PREVIEW="+name, "TOPIC=preview__"+name+"__orders",
				"TERCET_WEBHOOK_SECRET="+pushSecret, fmt.Sprint("PORT=", port), fmt.Sprint("APP_URL=http://127.0.0.1:", port))
			app := p.start(`"$RELEASED" init`, "tercet apply -f tercet.yaml", "echo applied", "exec "+c.start)
			p.await(app, "(?s)"+c.ready+".*applied|applied.*"+c.ready)
			p.run(fmt.Sprintf(c.send, 1))
			p.await(app, "order 1, message")
			app.Kill()

			p.run("tercet topic pause $TOPIC", fmt.Sprintf(c.send, 2))
			app = p.start("tercet init --update", "exec "+c.start)
			p.await(app, c.ready)
			p.run("tercet topic resume $TOPIC", fmt.Sprintf(c.send, 3))
			p.await(app, "order 2, message")
			p.await(app, "order 3, message")
		})
	}
}

// TestUpdateKnowsEveryReleasedCopy updates each form of the client that a release wrote, without --force.
func TestUpdateKnowsEveryReleasedCopy(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	for release, commands := range map[string]string{"0.7.0": `"$RELEASED" init`, "0.8.0": `"$RELEASED" init --push; "$RELEASED" init --worker`} {
		for _, fields := range []string{`"dependencies": {"express": "5"}`, `"dependencies": {"next": "16"}`, `"type": "module", "dependencies": {"express": "5"}`} {
			for _, config := range []string{"", "{}", `{"allowImportingTsExtensions": true}`} {
				files := map[string]string{"package.json": "{" + fields + "}"}
				if config != "" {
					files["tsconfig.json"] = config
				}
				p := newProject(t, t.TempDir(), files).with("RELEASED=" + harness.BinaryOfRelease(t, release))
				p.run(commands, "tercet init --update")
				if out := p.run("grep -rL 'Code generated' lib || true"); out != "" {
					t.Errorf("%s, %v: not updated: %s", release, files, out)
				}
			}
		}
	}
}

func TestDevReportsAnOutdatedCopy(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	p := newProject(t, t.TempDir(), map[string]string{"package.json": "{}"}).with("RELEASED=" + harness.BinaryOfRelease(t, "0.8.0"))
	p.run(`"$RELEASED" init`)
	_, dev, _ := p.startDev("tercet dev -- node worker.js")
	p.await(dev, "outdated; `tercet init --update`")
	p.run("cp lib/tercet/send.js lib/tercet/mine.js", "tercet init --update", "test -e lib/tercet/mine.js")
}
