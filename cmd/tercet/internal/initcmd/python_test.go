package initcmd

import (
	"os"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/clitest"
)

func TestPythonProjects(t *testing.T) {
	const manage = `os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'site.settings')`
	const named = "[[tool.uv.index]]\r\nname = \"other\"\r\n[project] # ours\r\nauthors = [{name = \"A\"}]\r\nname = 'My-Shop'\r\n"
	for name, c := range map[string]struct {
		flag        string
		given, want files
		output      string
	}{
		"requirements": {
			"--worker", files{"requirements.txt": "# vercel-queue[typed]\n", "package.json": "{}"},
			files{"queue_worker.py": "\nimport queue_handlers", "tercet_queue/__init__.py": "send"},
			"pip install 'vercel-queue>=0.10,<1' 'httpx2>=2,<3' 'pydantic>=2.14,<3'",
		},
		"installed": {
			"--worker", files{"requirements.txt": clitest.UTF16("httpx2==2.18.4\r\npydantic==2.14.4\r\nvercel_queue==0.10.0\r\n")}, nil,
			":\n\n  cd DIR\n  tercet dev -- python -m queue_worker\n",
		},
		"old SDK":     {"--worker", files{"requirements.txt": "vercel-queue[typed]==0.8.0"}, nil, "pip install"},
		"no Pydantic": {"--worker", files{"pyproject.toml": `vercel-queue = "^0.10"`, "poetry.lock": ""}, nil, "poetry add 'httpx2>=2,<3' 'pydantic>=2.14,<3'\n"},
		"package": {
			"--worker", files{"pyproject.toml": named, "src/my_shop/__init__.py": "", "uv.lock": ""},
			files{"src/my_shop/queue_worker.py": "from . import queue_handlers", "tercet.yaml": `"My-Shop"`},
			"-- uv run python -m my_shop.queue_worker",
		},
		"Django worker": {"--worker", files{"requirements.txt": "", "manage.py": manage}, files{"queue_worker.py": `"site.settings"`}, ""},
		"Django route": {
			"--push", files{"requirements.txt": "-r requirements/base.txt", "requirements/base.txt": "Django>=5"},
			files{"queue_route.py": "urlpatterns", "queue_handlers.py": triggersFile}, "-- python manage.py runserver",
		},
		"FastAPI route": {
			"--push", files{"pyproject.toml": `dependencies = ["fastapi[standard]"]`, "app/main.py": "api = FastAPI()"},
			files{"queue_route.py": "APIRouter", "tercet.yaml": "TERCET_WEBHOOK_SECRET"}, "-- uvicorn app.main:api",
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := writeFiles(t, t.TempDir(), c.given)
			if code, out, stderr := run(dir, c.flag); code != 0 || !strings.Contains(strings.ReplaceAll(out, dir, "DIR"), c.output) {
				t.Errorf("exit %d, want %q in:\n%s%s", code, c.output, out, stderr)
			}
			if code, out, stderr := run(dir); code != 0 || strings.Contains(out, "created") {
				t.Errorf("again: exit %d: %s%s", code, out, stderr)
			}
			for file, want := range c.want {
				if got := content(dir, file); !strings.Contains(got, want) {
					t.Errorf("%s lacks %q:\n%s", file, want, got)
				}
			}
		})
	}
}

func TestPythonPushNeedsAFramework(t *testing.T) {
	dir := writeFiles(t, t.TempDir(), files{"requirements.txt": "flask\ndjango-environ\n"})
	if code, _, stderr := run(dir, "--push"); code == 0 || !strings.Contains(stderr, "FastAPI or Django") || (project{dir}).has("tercet_queue") {
		t.Errorf("exit %d: %s", code, stderr)
	}
}

func TestPythonRequirementsAreThoseOfThePackage(t *testing.T) {
	project, err := os.ReadFile("../../../../clients/python/pyproject.toml")
	if err != nil {
		t.Fatal(err)
	}
	for _, requirement := range pythonRequirements {
		if !strings.Contains(string(project), `"`+requirement+`"`) {
			t.Errorf("the package does not require %s", requirement)
		}
	}
}
