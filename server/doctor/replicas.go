package doctor

import "tercet.dev/tercet/internal/input/shell"

const divergedFix = "keep the data directories, which may have the only copy of acknowledged messages, " +
	"and follow docs/operating.md#diverged-replicas"

// checkReplicas reports the divergences that the responding node knows of, or else those of the others.
func checkReplicas(f *Facts, report report) string {
	reported := false
	for _, n := range f.Nodes {
		if n.Divergence != "" {
			report(Failure, n.Divergence, divergedFix)
			reported = true
		}
	}
	for n, members := range f.gauges("tercet_diverged_members") {
		if members > 0 && !reported {
			report(Failure, n.ID+" knows of a diverged replica; "+shell.Code("tercet cluster status --server %s", n.URL)+" names it", divergedFix)
		}
	}
	return "no divergence found"
}
