package initcmd

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/input/shell"
)

// pythonRequirements are those of the client's package, whose copy imports them. Pydantic brings the others.
var pythonRequirements = []string{"vercel-queue>=0.10,<1", "httpx2>=2,<3", "pydantic>=2.14,<3"}

// A pythonProject is what the text of a project's files says about it.
type pythonProject struct {
	project
	name string
	// dependencies is the text of the files that list them, without comments.
	dependencies string
	// packageDir is the project's own package, if it has one. New code goes there, because a build includes nothing else.
	packageDir     string
	djangoSettings string
	// tool is uv, poetry or pdm, or empty for pip.
	tool string
}

func readPythonProject(dir project) (*pythonProject, error) {
	p := &pythonProject{project: dir}
	more, _ := fs.Glob(os.DirFS(p.dir), "requirements/*.txt") // the pattern is valid
	for _, name := range append([]string{"pyproject.toml", "requirements.txt"}, more...) {
		text, err := p.read(name)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		p.dependencies += regexp.MustCompile(`#[^\r\n]*`).ReplaceAllString(string(text), "") + "\n"
	}
	table := firstGroup(`(?ms)^\s*\[ *(?:project|tool\.poetry) *\](.*?)(?:^\s*\[|\z)`, p.dependencies)
	p.name = firstGroup(`(?m)^\s*"?name"?\s*=\s*["']([\w.-]+)["']`, table)
	name := strings.NewReplacer("-", "_", ".", "_").Replace(strings.ToLower(p.name))
	for _, dir := range []string{name, "src/" + name} {
		if name != "" && p.has(dir+"/__init__.py") {
			p.packageDir = dir
		}
	}
	p.djangoSettings = firstGroup(`DJANGO_SETTINGS_MODULE["'][\s\],=]+["']([\w.]+)["']`, p.text("manage.py"))
	for _, tool := range []string{"pdm", "poetry", "uv"} {
		if p.has(tool + ".lock") {
			p.tool = tool
		}
	}
	return p, nil
}

func firstGroup(pattern, text string) string {
	if match := regexp.MustCompile(pattern).FindStringSubmatch(text); match != nil {
		return match[1]
	}
	return ""
}

// requires reports whether a dependency's name matches the pattern.
func (p *pythonProject) requires(pattern string) bool {
	return regexp.MustCompile(`(?im)(^\s*|["'])` + pattern + `\s*($|[\[<>=~!;@("'])`).MatchString(p.dependencies)
}

// hasPackage reports whether the project depends on the client's package, by its name or by the path of its wheel.
// A tool's settings may name the folder of a copy, which has an underscore.
func (p *pythonProject) hasPackage() bool {
	return p.requires(`tercet-queue`) || firstGroup(`(tercet_queue)(?:-\S+\.whl| *@)`, p.dependencies) != ""
}

// missingRequirements returns those that the project does not list, or lists with an SDK that is too old.
func (p *pythonProject) missingRequirements() []string {
	sdk := firstGroup(`(?i)(vercel[-_]queue[^,\n]*)`, p.dependencies)
	old := regexp.MustCompile(`[^.\d]0\.\d\b`).MatchString(sdk)
	return slices.DeleteFunc(slices.Clone(pythonRequirements), func(requirement string) bool {
		name, _, _ := strings.Cut(requirement, ">")
		if name == "vercel-queue" {
			return sdk != "" && !old
		}
		return p.requires(name)
	})
}

// installCommand returns the command that installs requirements.
func (p *pythonProject) installCommand(requirements []string) string {
	if p.tool != "" {
		return shell.Line(append([]string{p.tool, "add"}, requirements...)...)
	}
	return shell.Line(append([]string{"pip", "install"}, requirements...)...)
}

// command runs a program in the project's environment.
func (p *pythonProject) command(words ...string) []string {
	if p.tool == "" {
		return words
	}
	return append([]string{p.tool, "run"}, words...)
}

// module returns the name by which a new module is imported.
func (p *pythonProject) module(name string) string {
	return moduleName(path.Join(p.packageDir, name))
}

func moduleName(file string) string {
	return strings.ReplaceAll(strings.TrimPrefix(file, "src/"), "/", ".")
}

// fastAPIApplication returns the application as Uvicorn names it, or the usual name if it is in none of the usual files.
func (p *pythonProject) fastAPIApplication() string {
	for _, dir := range []string{p.packageDir, "", "app"} {
		for _, name := range []string{"main", "app", "api"} {
			file := path.Join(dir, name)
			if variable := firstGroup(`(?m)^(\w+).*=.*\bFastAPI\(`, p.text(file+".py")); variable != "" {
				return moduleName(file) + ":" + variable
			}
		}
	}
	return "main:app"
}
