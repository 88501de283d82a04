package initcmd

import (
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/project/clientcopy"
)

// library describes the project's copy of the client: the entry points that it has, and those for a mode.
func (p *nodeProject) library(m mode) clientcopy.JavaScript {
	helper := p.text(p.codeFile(helperModule))
	c := clientcopy.JavaScript{TypeScript: p.typeScript, Extension: p.importPath("")}
	c.Worker = m == worker || p.has(p.codeFile(helperModule+"/send"), p.codeFile(helperModule+"/consume"))
	c.Push = m == push || p.has(p.codeFile(helperModule+"/push")) || strings.Contains(helper, "tercet init")
	c.CommonJS = p.Type != "module" && (c.Worker || !p.bundled) // a worker runs without the framework's bundler
	return c
}

// addLibrary adds a copy of the client, unless the project depends on its package.
func (p *nodeProject) addLibrary(s *scaffold, m mode) {
	if !p.hasPackage() {
		s.addLibrary(p.root, p.library(m).Files())
	}
}

func (p *nodeProject) hasPackage() bool { return p.version(clientcopy.Package) != "" }

// libraryImport returns the import path of an entry point, given its path in the package and that of its copy.
func (p *nodeProject) libraryImport(inPackage, copied string) string {
	if p.hasPackage() {
		return clientcopy.Package + inPackage
	}
	return p.importPath(copied)
}
