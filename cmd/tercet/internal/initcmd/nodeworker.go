package initcmd

import (
	"fmt"
	"strings"
)

// planWorker gives the project a sender and a worker, which depend on no package.
func (p *nodeProject) planWorker() *scaffold {
	s := newScaffold(p.project, p.Name)
	p.bundled = p.bundled && p.typeScript // tsx resolves imports as a bundler does, and Node.js does not
	entry := p.codeFile("worker")
	if p.has(entry) && !strings.Contains(p.text(entry), "tercet/consume") {
		entry = p.codeFile("tercet-worker")
	}
	s.add(entry, p.code("worker/main"))
	for _, module := range []string{"send", "consume", "receive", "lease", "describe", "client"} {
		s.add(p.codeFile(helperModule+"/"+module), p.code("worker/"+module))
	}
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
