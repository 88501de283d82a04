package swarm

import (
	"bytes"
	"os"
	"regexp"
)

// damageReport matches the message of a log line and not its fields, which can quote another node's error.
var damageReport = regexp.MustCompile(`(?m)^[^=\n]*(?:repairing|repaired|skipped|found|has met|is|needs a) damage.*`)

// withheldReport is logged by a node whose last check has stopped an empty message. Its client saw only an error.
const withheldReport = "withheld a message whose payload was not loaded"

// checkIntact checks that no node has logged damage that the scenario did not cause. A repair from the
// other nodes would hide from clients that a node has corrupted its own files.
func (w *world) checkIntact() {
	untouched := w.checks.applies("intact", !w.tampered && !w.isGateway())
	for _, c := range w.cells {
		for _, n := range c.nodes {
			log, err := os.ReadFile(n.Log)
			w.check(err)
			if bytes.Contains(log, []byte(withheldReport)) {
				w.report("corrupt", "", "%s logs that it %s", n.ID, withheldReport)
			}
			if !untouched {
				continue
			}
			if report := damageReport.Find(log); report != nil {
				w.report("intact", "", "%s logs %q", n.ID, report)
			}
		}
	}
}
