package e2e

import (
	"strings"
	"testing"
)

// TestGuidesQuoteTheirExamples checks that the block of code after a guide's link to an example is an excerpt of that file,
// which other tests run.
func TestGuidesQuoteTheirExamples(t *testing.T) {
	withoutTabs := strings.NewReplacer("\t", "").Replace // an excerpt from a Go function is not indented
	for page, files := range map[string][]string{
		"go.md":         {"goworker/jobs.go", "goworker/jobs_test.go"},
		"javascript.md": {"worker/jobs.js", "worker/worker.js", "worker/jobs.test.js"},
		"python.md":     {"python/topics.py", "python/queue_handlers.py", "python/queue_worker.py", "python/test_handlers.py"},
		"workers.md":    {"worker/tercet.yaml"},
	} {
		for _, file := range files {
			_, rest, _ := strings.Cut(repositoryFile(t, "docs/"+page), "](../examples/"+file+")")
			blocks := fencedBlocks(rest, `\w+`)
			if len(blocks) == 0 {
				t.Errorf("docs/%s has no link to examples/%s that is followed by code", page, file)
			} else if !strings.Contains(withoutTabs(repositoryFile(t, "examples/"+file)), withoutTabs(blocks[0])+"\n") {
				t.Errorf("docs/%s differs from examples/%s in:\n%s", page, file, blocks[0])
			}
		}
	}
}
