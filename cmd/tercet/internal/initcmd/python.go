package initcmd

import (
	"embed"
	"errors"
	"fmt"
	"path"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/project/clientcopy"
)

// pythonSources are plain Python files, so that Ruff and mypy can check them.
//
//go:embed python/*.py
var pythonSources embed.FS

// planPython gives a project the package tercet_queue, a sample handler, and a worker or a route.
func planPython(dir project, m mode) (*scaffold, error) {
	p, err := readPythonProject(dir)
	if err != nil {
		return nil, err
	}
	s := newScaffold(dir, p.name)
	if !p.hasPackage() {
		if missing := p.missingRequirements(); len(missing) > 0 {
			s.Next = []string{p.installCommand(missing)}
			if p.tool == "" {
				s.Edits = append(s.Edits, "Add to the project's dependencies: "+strings.Join(missing, " "))
			}
		}
		s.addLibrary(p.packageDir, clientcopy.Python())
	}
	if m == push || m == usual && p.has(path.Join(p.packageDir, "queue_route.py")) { // from an earlier run
		return s, p.addRoute(s)
	}
	p.addModule(s, "queue_handlers", "queue_handlers")
	if p.djangoSettings != "" {
		p.addModule(s, "queue_worker", "django_worker", "$SETTINGS", p.djangoSettings)
	} else {
		p.addModule(s, "queue_worker", "queue_worker")
	}
	s.addWorker(p.command("python", "-m", p.module("queue_worker"))...)
	return s, nil
}

func (p *pythonProject) addRoute(s *scaffold) error {
	var source, edit string
	var command []string
	switch route := p.module("queue_route"); {
	case p.djangoSettings != "" || p.requires("django") && !p.requires("fastapi"):
		source, command = "django_route", p.command("python", "manage.py", "runserver")
		edit = fmt.Sprintf("Add the route to urlpatterns in your root urls.py, with include from django.urls:\n\n  path(\"\", include(%q)),", route)
	case p.requires("fastapi"):
		source, command = "fastapi_route", p.command("uvicorn", p.fastAPIApplication())
		edit = fmt.Sprintf("Add the route to your application:\n\n  from %s import router as queue_router\n  app.include_router(queue_router)", route)
	default:
		return errors.New("--push needs FastAPI or Django among the project's dependencies; without it, tercet init writes a worker")
	}
	p.addModule(s, "queue_handlers", "queue_handlers", manifestFile, triggersFile)
	p.addModule(s, "queue_route", source)
	s.Edits = append(s.Edits, edit, "If middleware asks for a login or redirects, exempt /api/queues. The route verifies a push's signature instead.")
	s.add(triggersFile, render("python-triggers"))
	s.addManifest(render("manifest", "$RETRYMAX", "3600"), "vercel")
	s.addPushSteps("http://127.0.0.1:8000", command...)
	return nil
}

// addModule adds one of pythonSources under a name, with the pairs of old and new text replaced.
func (p *pythonProject) addModule(s *scaffold, name, source string, pairs ...string) {
	text, err := pythonSources.ReadFile("python/" + source + ".py")
	if err != nil {
		panic(err)
	}
	if p.packageDir != "" {
		pairs = append(pairs, "import queue_handlers", "from . import queue_handlers")
		if !p.hasPackage() {
			pairs = append(pairs, "from tercet_queue", "from .tercet_queue")
		}
	}
	s.add(path.Join(p.packageDir, name+".py"), strings.NewReplacer(pairs...).Replace(string(text)))
}
