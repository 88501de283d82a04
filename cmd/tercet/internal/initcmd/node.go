package initcmd

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/project/clientcopy"
	"tercet.dev/tercet/internal/input/userfile"
)

// The frameworks that can get a pushed route, by the names of their packages.
const (
	next      = "next"
	express   = "express"
	nuxt      = "nuxt"
	svelteKit = "@sveltejs/kit"
	hono      = "hono"
	fastify   = "fastify"
)

// helperModule is the helper of pushed routes, and also the folder of the client's modules.
const helperModule = clientcopy.JavaScriptFolder

// A nodeProject is a JavaScript or TypeScript application. Its exported fields are those of package.json.
type nodeProject struct {
	Name, Type, Main                       string
	Scripts, Dependencies, DevDependencies map[string]any
	Workspaces                             any
	Engines                                json.RawMessage

	project
	framework  string
	typeScript bool
	// bundled is set if the framework compiles the code and resolves its imports.
	bundled bool
	// root is the folder of the server's code, such as "src/".
	root string
}

func readNodeProject(dir project) (*nodeProject, error) {
	p := &nodeProject{project: dir, typeScript: dir.has("tsconfig.json")}
	data, err := p.read("package.json")
	if err != nil {
		return nil, err
	}
	if line, err := userfile.JSONSyntax(data); err != nil {
		return nil, fmt.Errorf("package.json:%d: %w", line, err)
	}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](json.Unmarshal(data, p)); ok {
		return nil, fmt.Errorf("package.json:%d: unexpected JSON %s", userfile.LineAt(data, int(wrong.Offset)), wrong.Value)
	}
	for _, name := range []string{next, nuxt, svelteKit, express, hono, fastify} {
		if p.version(name) != "" {
			p.framework = name
			break
		}
	}
	p.bundled = p.framework == next || p.framework == nuxt || p.framework == svelteKit
	switch {
	case p.framework == next && p.has("app", "pages"): // Next.js then ignores src/app and src/pages
	case p.framework == nuxt && p.has("src/server"):
		p.root = "src/server/"
	case p.framework == nuxt: // in development, its server fails to import JavaScript from other folders
		p.root = "server/"
	case p.framework == svelteKit || p.has("src"):
		p.root = "src/"
	}
	return p, nil
}

func (p *nodeProject) plan(m mode) (*scaffold, error) {
	monorepo := p.Workspaces != nil || p.has("pnpm-workspace.yaml")
	if m == usual && monorepo && p.framework == "" && !p.has(p.root+helperModule) {
		return nil, errors.New("this is the root of a workspace; in a monorepo name the application's directory, or add --worker")
	}
	if cmp.Or(m, p.usualMode()) == worker {
		return p.planWorker(), nil
	}
	if p.framework == "" {
		return nil, errors.New("--push needs Next.js, Express, Hono, Fastify, SvelteKit or Nuxt in package.json; " +
			"install one, or in a monorepo name the application's directory")
	}
	return p.planPush()
}

// usualMode returns the mode of an earlier run, or else the framework's.
func (p *nodeProject) usualMode() mode {
	switch {
	case p.framework != "" && p.has(triggersFile, p.codeFile(helperModule)):
		return push
	case (p.framework == next || p.framework == express) && !p.has(p.root+helperModule) &&
		!strings.Contains(p.text(p.codeFile("worker")), clientcopy.Package):
		return push
	}
	return worker
}

// missing returns those of the packages that the project does not depend on.
func (p *nodeProject) missing(packages ...string) []string {
	return slices.DeleteFunc(packages, func(name string) bool { return p.version(name) != "" })
}

// install returns the command that adds the packages, if there are any.
func (p *nodeProject) install(packages []string) []string {
	if len(packages) == 0 {
		return nil
	}
	return []string{p.packageManager() + " add " + strings.Join(packages, " ")}
}

// version returns the range of a dependency, or "".
func (p *nodeProject) version(name string) string {
	usual, _ := p.Dependencies[name].(string)
	development, _ := p.DevDependencies[name].(string)
	return cmp.Or(usual, development)
}

func (p *nodeProject) script(name string) string {
	text, _ := p.Scripts[name].(string)
	return text
}

// codeFile returns the path of a module in the project.
func (p *nodeProject) codeFile(module string) string { return p.root + module + p.extension() }

func (p *nodeProject) extension() string {
	if p.typeScript {
		return ".ts"
	}
	return ".js"
}

// importPath returns a module's relative path with the extension that the project's imports need.
func (p *nodeProject) importPath(module string) string {
	config, _ := p.read("tsconfig.json") // it may have comments, so it is not parsed
	switch {
	case p.bundled || p.Type != "module":
		return module
	case regexp.MustCompile(`(?m)^[^/\n]*"(allowImportingTs|rewriteRelativeImport)Extensions"\s*:\s*true`).Match(config):
		return module + ".ts"
	}
	return module + ".js"
}

// hasServer reports whether the project has any code that could start a server.
func (p *nodeProject) hasServer() bool {
	var names []string
	for _, module := range []string{"server", "app", "index", "main"} {
		for _, extension := range []string{".js", ".mjs", ".cjs", ".ts", ".mts"} {
			names = append(names, module+extension, "src/"+module+extension)
		}
	}
	start := cmp.Or(p.script("dev"), p.script("start"))
	return p.has(names...) || p.Main != "" && p.has(p.Main) || start != "" && !strings.HasSuffix(start, " "+p.codeFile("server"))
}

// packageManager goes by the nearest lock file, which a monorepo has above the project.
func (p *nodeProject) packageManager() string {
	for at := (project{dir: p.dir}); ; at.dir = filepath.Dir(at.dir) {
		switch {
		case at.has("pnpm-lock.yaml"):
			return "pnpm"
		case at.has("yarn.lock"):
			return "yarn"
		case at.has("bun.lock", "bun.lockb"):
			return "bun"
		case at.has("package-lock.json") || at.dir == filepath.Dir(at.dir):
			return "npm"
		}
	}
}

// startCommand returns the command that runs the application in development.
func (p *nodeProject) startCommand() []string {
	switch {
	case p.script("dev") != "":
		return []string{p.packageManager(), "run", "dev"}
	case p.framework == next || p.framework == nuxt:
		return []string{"npx", p.framework, "dev"}
	case p.framework == svelteKit:
		return []string{"npx", "vite", "dev"}
	case p.script("start") != "":
		return []string{p.packageManager(), "start"}
	}
	entry := p.codeFile("server")
	for _, name := range []string{p.codeFile("app"), p.codeFile("index"), entry, p.Main} {
		if name != "" && p.has(name) {
			entry = name
		}
	}
	if p.typeScript {
		return []string{"npx", "tsx", entry}
	}
	return []string{"node", entry}
}

// devURL returns where startCommand serves the application.
func (p *nodeProject) devURL() string {
	if m := regexp.MustCompile(`(?: -p ?| --port[ =]|\bPORT=)(\d+)`).FindStringSubmatch(p.script("dev")); m != nil {
		return "http://localhost:" + m[1]
	}
	if p.framework == svelteKit {
		return "http://localhost:5173"
	}
	return "http://localhost:3000"
}

// StartCommand returns the command that runs the application in dir in development, or npm's usual one.
func StartCommand(dir string) []string {
	dir, _ = filepath.Abs(dir) // without a working directory, the next step fails
	p, err := readNodeProject(project{dir})
	if err != nil {
		return []string{"npm", "run", "dev"}
	}
	return p.startCommand()
}
