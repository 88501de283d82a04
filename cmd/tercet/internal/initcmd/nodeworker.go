package initcmd

import (
	"fmt"
	"regexp"

	"tercet.dev/tercet/cmd/tercet/internal/project/clientcopy"
)

// planWorker gives the project a sender and a worker, which depend on no package.
func (p *nodeProject) planWorker() *scaffold {
	s := newScaffold(p.project, p.Name)
	p.bundled = p.bundled && p.typeScript // tsx resolves imports as a bundler does, and Node.js does not
	entry, jobs := p.codeFile("worker"), "jobs"
	usesClient := regexp.MustCompile(`tercet/(consume|index)|["']` + clientcopy.Package).MatchString
	if p.has(entry) && !usesClient(p.text(entry)) {
		entry = p.codeFile("tercet-worker")
	}
	if p.has(p.root+"jobs", p.root+"jobs.js", p.root+"jobs.ts") && !usesClient(p.text(p.codeFile(jobs))) {
		jobs = "tercet-jobs"
	}
	library := p.libraryImport("", "./"+helperModule+"/index")
	if !p.has(entry) || p.has(p.codeFile(jobs)) { // an existing worker may have its handlers elsewhere
		s.add(p.codeFile(jobs), p.translate(p.sample("jobs", "$LIBRARY", library)))
	}
	s.add(entry, p.translate(render("worker", "$LIBRARY", library, "$JOBS", p.importPath("./"+jobs))))
	p.addLibrary(s, worker)
	if p.typeScript {
		s.Next = p.install(p.missing("tsx", "@types/node"))
		s.addWorker("node", "--import", "tsx", entry)
	} else {
		s.addWorker("node", entry)
	}
	for _, place := range p.vercelTriggers() {
		s.Edits = append(s.Edits, fmt.Sprintf("The worker does not serve the queue triggers in %s. For those routes, run tercet init --push.", place))
	}
	return s
}
