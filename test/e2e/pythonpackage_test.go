package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

//tier:processes
func TestPythonUnitTests(t *testing.T) {
	testenv.Integration(t)
	newPythonProject(t, nil).run(`cd "$CHECKOUT/clients/python"`, "pytest -q -c pyproject.toml tests ../../examples/python")
}

// TestPythonWheel runs the example outside the checkout, with only the wheel and the dependencies that it declares.
func TestPythonWheel(t *testing.T) {
	testenv.Integration(t)
	for tool, install := range map[string]string{
		"pip": "python -m venv --without-pip .venv && pip --python .venv install --no-compile ./*.whl",
		"uv":  "uv venv --no-python-downloads && uv pip install ./*.whl",
	} {
		t.Run(tool, func(t *testing.T) {
			p := newPythonProject(t, nil).with(fmt.Sprint("PORT=", harness.FreePorts(t, 1)))
			p.with(installerEnvironment()...).run(`pip wheel --no-deps "$CHECKOUT/clients/python"`, install)
			p.run(`cp -r "$CHECKOUT"/examples/python/* .`, "test -e .venv/lib/*/site-packages/tercet_queue/py.typed")
			p, dev, _ := p.startDev("tercet dev -- .venv/bin/python -m queue_worker")
			p.await(dev, "receiving emails")
			p.run(`tercet send orders '{"id": 1, "email": "ada@example.com"}'`, `tercet send orders '{"id": 2, "email": "nobody"}'`,
				"tercet schedule run stocktaking", `curl -f "http://127.0.0.1:$PORT"`)
			p.await(dev, "to ada@example.com: Receipt for order 1")
			p.await(dev, "to team@example.com: Count the stock")
			p.await(p.startGroup("while tercet parked list emails send-email; do sleep 0.2; done"), `deliver to nobody \(at queue_handlers.py:\d+\)`)
		})
	}
}

// TestPythonDockerfile follows the example's Dockerfile without Docker, in a copy of the example outside the checkout.
func TestPythonDockerfile(t *testing.T) {
	testenv.Integration(t)
	source := newPythonProject(t, nil).inNewEnvironment().with("IMAGE="+t.TempDir(), fmt.Sprint("PORT=", harness.FreePorts(t, 1)))
	source.run(`cp -r "$CHECKOUT"/examples/python/* .`, "tercet init")
	var command []string
	for line := range strings.Lines(repositoryFile(t, "examples/python/Dockerfile")) {
		switch instruction, arguments, _ := strings.Cut(strings.TrimSpace(line), " "); instruction {
		case "COPY":
			from, to, _ := strings.Cut(arguments, " ")
			source.run(fmt.Sprintf(`cp -r %s "$IMAGE"/%s`, from, to))
		case "RUN":
			source.with(installerEnvironment()...).run(`cd "$IMAGE"`, arguments)
		case "CMD":
			if err := json.Unmarshal([]byte(arguments), &command); err != nil {
				t.Fatal(err)
			}
		}
	}
	source = source.atNewNode()
	source.await(source.startGroup(`cd "$IMAGE"`, strings.Join(command, " ")), "receiving emails")
}

// installerEnvironment returns the user's settings of pip and uv, and the home directory with their files and caches.
func installerEnvironment() []string {
	wanted := regexp.MustCompile(`(?i)^(HOME=|PIP_|UV_|SSL_|\w+_proxy=)`)
	return slices.DeleteFunc(os.Environ(), func(variable string) bool { return !wanted.MatchString(variable) })
}

// TestPythonFilesOf080 replaces only the package in projects of 0.8.0, whose sender has queued a message.
func TestPythonFilesOf080(t *testing.T) {
	testenv.Integration(t)
	const django = "django-admin startproject shop . && "
	for name, c := range map[string]struct{ requirement, create, serve string }{
		"worker":        {"", `"$OLD" init`, "python -m queue_worker"},
		"Django worker": {"django", django + `"$OLD" init`, "python -m queue_worker"},
		"Django route":  {"django", django + `"$OLD" init --push && cp queue_route.py shop/urls.py`, "gunicorn -b127.0.0.1:$PORT shop.wsgi"},
		"FastAPI route": {
			"fastapi", `"$OLD" init --push && echo 'import fastapi, queue_route; app = fastapi.FastAPI(); app.include_router(queue_route.router)' >main.py`,
			"uvicorn --port $PORT main:app",
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPythonProject(t, map[string]string{"requirements.txt": c.requirement}).atNewNode().
				with("OLD="+harness.BinaryOfRelease(t, "0.8.0"), fmt.Sprint("PORT=", harness.FreePorts(t, 1)))
			p.run(c.create)
			id := p.run(`python -c 'from tercet_queue import send; print(send("orders", {"id": 1}))'`)
			p.run(`cp "$CHECKOUT"/clients/python/src/tercet_queue/*.py tercet_queue`)
			server := p.startGroup(c.serve)
			p.await(server, "receiving orders|Listening at|Uvicorn running")
			p.run("APP_URL=http://127.0.0.1:$PORT tercet apply -f tercet.yaml")
			p.await(server, "order 1, message "+id)
		})
	}
}
