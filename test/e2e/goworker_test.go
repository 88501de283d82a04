package e2e

import (
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

// TestGoPage runs the application of docs/go.md.
func TestGoPage(t *testing.T) {
	testenv.Integration(t)
	beside(t)
	page := repositoryFile(t, "docs/go.md")
	p := newProject(t, t.TempDir(), map[string]string{"tercet.yaml": repositoryFile(t, "examples/goworker/tercet.yaml")})
	steps := pageSteps(t, page, "Run it", 4)
	p.with("SOURCE=" + absolute(t, "../../examples/goworker")).run(`go build -C "$SOURCE" -o "$PWD/worker" .`)
	p, dev, _ := p.startDev(steps[1])
	p.run(steps[2:]...)
	p.await(dev, `mailed "Receipt for order 1"`)
	p.await(dev, `mailed "Count the stock"`)
}
