package swarm

import (
	"os"
	"regexp"
)

// damageReport matches the message of a log line and not its fields, which can quote another node's error.
var damageReport = regexp.MustCompile(`(?m)^[^=\n]*(?:repairing|repaired|skipped|found|has met|is|needs a) damage.*`)

// checkIntact checks that no node has logged damage that the scenario did not cause. A repair from the
// other nodes would hide from clients that a node has corrupted its own files.
func (w *world) checkIntact() {
	if !w.checks.applies("intact", !w.tampered && !w.isGateway()) {
		return
	}
	for _, c := range w.cells {
		for _, n := range c.nodes {
			log, err := os.ReadFile(n.Log)
			w.check(err)
			if report := damageReport.Find(log); report != nil {
				w.report("intact", "", "%s logs %q", n.ID, report)
			}
		}
	}
}
