package initcmd

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/input/userfile"
)

// A project is a Next.js or Express application. Its exported fields are those of package.json.
type project struct {
	Name, Type, Main                       string
	Scripts, Dependencies, DevDependencies map[string]any

	dir              string
	next, typeScript bool
	// root is "src/" if the code is there.
	root string
}

func readProject(dir string) (*project, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	p := &project{dir: dir}
	data, err := p.read("package.json")
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s has no package.json; run tercet init in a Next.js or Express project", dir)
	} else if err != nil {
		return nil, err
	}
	if line, err := userfile.JSONSyntax(data); err != nil {
		return nil, fmt.Errorf("package.json:%d: %w", line, err)
	}
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](json.Unmarshal(data, p)); ok {
		return nil, fmt.Errorf("package.json:%d: unexpected JSON %s", userfile.LineAt(data, int(wrong.Offset)), wrong.Value)
	}
	p.next, p.typeScript = p.version("next") != "", p.has("tsconfig.json")
	if !p.next && p.version("express") == "" {
		return nil, errors.New("package.json depends on neither next nor express; install one, or in a monorepo name the application's directory")
	}
	// Next.js ignores src/app and src/pages if either exists at the top.
	if p.has("src") && !(p.next && p.has("app", "pages")) {
		p.root = "src/"
	}
	return p, nil
}

func (p *project) read(name string) ([]byte, error) { return userfile.Read(filepath.Join(p.dir, name)) }

// has reports whether any of the files exists.
func (p *project) has(names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		_, err := os.Lstat(filepath.Join(p.dir, name))
		return err == nil
	})
}

// version returns the range of a dependency, or "".
func (p *project) version(name string) string {
	usual, _ := p.Dependencies[name].(string)
	development, _ := p.DevDependencies[name].(string)
	return cmp.Or(usual, development)
}

func (p *project) script(name string) string {
	text, _ := p.Scripts[name].(string)
	return text
}

// source returns the application's name in the cluster.
func (p *project) source() string {
	words := regexp.MustCompile(`[\pL\pM\pN_]+`).FindAllString(cmp.Or(p.Name, filepath.Base(p.dir)), -1)
	return cmp.Or(strings.Join(words, "-"), "app")
}

// codeFile returns the path of a module in the project.
func (p *project) codeFile(module string) string {
	if p.typeScript {
		return p.root + module + ".ts"
	}
	return p.root + module + ".js"
}

// importPath returns a module's relative path with the extension that the project's imports need.
func (p *project) importPath(module string) string {
	config, _ := p.read("tsconfig.json") // it may have comments, so it is not parsed
	switch {
	case p.next || p.Type != "module":
		return module
	case regexp.MustCompile(`(?m)^[^/\n]*"(allowImportingTs|rewriteRelativeImport)Extensions"\s*:\s*true`).Match(config):
		return module + ".ts"
	}
	return module + ".js"
}

// hasServer reports whether an Express project has any code that could start one.
func (p *project) hasServer() bool {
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
func (p *project) packageManager() string {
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
func (p *project) startCommand() []string {
	switch {
	case p.script("dev") != "":
		return []string{p.packageManager(), "run", "dev"}
	case p.next:
		return []string{"npx", "next", "dev"}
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
func (p *project) devURL() string {
	if m := regexp.MustCompile(`(?: -p ?| --port[ =]|\bPORT=)(\d+)`).FindStringSubmatch(p.script("dev")); m != nil {
		return "http://localhost:" + m[1]
	}
	return "http://localhost:3000"
}

// StartCommand returns the command that runs the application in dir in development, or npm's usual one.
func StartCommand(dir string) []string {
	p, err := readProject(dir)
	if err != nil {
		return []string{"npm", "run", "dev"}
	}
	return p.startCommand()
}
