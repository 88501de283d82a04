package doctor

import (
	"fmt"
	"strings"
	"time"

	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft/repairlog"
)

const (
	// scrubOverdue is the age of a node's last complete scrub that is reported.
	scrubOverdue = 3 * 24 * time.Hour
	// repairWarning is how long a repair is reported as a problem.
	repairWarning = 7 * 24 * time.Hour
)

func checkScrubs(f *Facts, report report) string {
	checkRebuilds(f, report)
	var states, unchecked []string
	for _, n := range f.Scrubs.Nodes {
		if n.Error != "" {
			unchecked = append(unchecked, n.ID) // checkNodes and checkVersions report why
			continue
		}
		damage := strings.Join(n.DamagedPacks, "; ")
		if n.Last == nil {
			states = append(states, n.ID+" not yet")
		} else {
			finished, _ := time.Parse(time.RFC3339, n.Last.FinishedAt)
			states = append(states, n.ID+" "+finished.Format(time.RFC3339))
			if f.Time.Sub(finished) > scrubOverdue {
				report(Warning, fmt.Sprintf("node %s last completed a scrub at %s", n.ID, finished.Format(time.RFC3339)), "run `tercet cluster scrub`")
			}
			if n.Last.Damaged > 0 && damage == "" {
				damage = n.Last.Problem
			}
		}
		if damage != "" {
			fix := "start the nodes that are down, then run `tercet cluster scrub`"
			switch {
			case !n.RepairEnabled:
				fix = fmt.Sprintf("restart it without --repair=false; or, if the other nodes are in sync and undamaged, "+
					"stop it and run %s", shell.Code("tercet cluster replace %s", n.ID))
			case len(n.DamagedPacks) > 0:
				fix = fmt.Sprintf("keep all data directories; put the file back or make it readable, %s; "+
					"if every copy is gone for good, run %s", fix, shell.Code("tercet cluster declare-lost %s FILE", n.ID))
			}
			report(Failure, fmt.Sprintf("node %s has damage that is not repaired: %s", n.ID, damage), fix)
		}
		for _, r := range n.Repairs {
			at, _ := time.Parse(time.RFC3339, r.At)
			switch {
			case f.Time.Sub(at) > repairWarning:
			case r.Kind == string(repairlog.Lost):
				report(Warning, fmt.Sprintf("data had no intact copy at %s: %s", at.Format(time.RFC3339), r.Detail), "publish the messages again, and check all nodes' disks")
			default:
				from := ""
				if r.Source != "" {
					from = " from " + r.Source
				}
				report(Warning, fmt.Sprintf("node %s repaired %s (%s)%s at %s", n.ID, r.File, r.Kind, from, at.Format(time.RFC3339)), "check its disk, and replace the disk if repairs recur")
			}
		}
	}
	if len(states) == 0 {
		return "not reported"
	}
	verdict := "no damage found"
	if len(unchecked) > 0 {
		verdict = "no report from " + strings.Join(unchecked, ", ")
	}
	return verdict + "; last complete scrub: " + strings.Join(states, ", ")
}

// checkRebuilds reports the unfinished repairs of stores and logs. Their nodes may not respond, so it relies on the others.
func checkRebuilds(f *Facts, report report) {
	const fix = "see its log and docs/operating.md#damaged-store-or-log; if you have put its files back, run `tercet cluster scrub`"
	for _, n := range f.Cluster.Nodes {
		switch {
		case n.RepairAttempts > 1:
			report(Failure, fmt.Sprintf("node %s has started its repair %d times without finishing: %s", n.ID, n.RepairAttempts, n.Repair), fix)
		case n.RepairAttempts == 1:
			report(Warning, fmt.Sprintf("node %s has not finished its repair: %s", n.ID, n.Repair), "wait, or "+fix)
		}
	}
}
