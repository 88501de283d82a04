package engine

import (
	"math"
	"sort"
)

// dueRetries returns the first retries, at most limit, that a receive for a deployment (0: none) would deliver at now.
func (g *group) dueRetries(dep uint64, limit int, now int64) []timer {
	t := g.topic
	var due []timer
	g.each(func(off uint64, l *lease) {
		if v, ok := g.view(off, l, now); ok && !v.idle() && v.due() <= now && !t.removed(off) && (dep == 0 && !g.excluded(l.dep) || dep != 0 && l.dep == dep) {
			due = append(due, timer{l.due(), off})
		}
	})
	sort.Slice(due, func(i, j int) bool { return due[i].before(due[j]) })
	return due[:min(len(due), limit)]
}

// tally adds the counts of the unsettled set at now to info, for one deployment unless only is 0. It returns the lowest pending offset
// whose message is still stored, or never.
func (g *group) tally(info *GroupInfo, only uint64, now int64) uint64 {
	t := g.topic
	oldest := uint64(never)
	g.each(func(off uint64, l *lease) {
		v, ok := g.view(off, l, now)
		switch {
		case !ok || v.state == settledAhead || only != 0 && l.dep != only:
		case v.state == parked:
			info.Parked++
		default:
			info.Unsettled++
			if v.count != math.MaxUint32 { // XNACK FATAL's mark
				info.CountMax = max(info.CountMax, int64(v.count))
			}
			if v.state == leased && v.deadline > now {
				info.Inflight++
			}
			if !t.removed(off) {
				oldest = min(oldest, off)
			}
		}
	})
	return oldest
}
