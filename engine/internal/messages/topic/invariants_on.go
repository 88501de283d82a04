//go:build invariants

package topic

// CheckInvariants asserts the invariants of topics and their caches.
func (ts *Set) CheckInvariants(assert func(bool, string, ...any)) {
	var kept int64
	for _, r := range ts.recent[ts.recentHead:] {
		kept += r.bytes
	}
	assert(kept == ts.RecentBytes && (ts.RecentBytes <= max(ts.Store.Config.RecentBytes, 0) || ts.recentHead == len(ts.recent)), "I12", kept, ts.RecentBytes)
	for _, t := range ts.ByInc {
		assert(ts.ByName[t.Name] == t && t.Inc <= ts.Store.Incarnations, "I3", t.Name)
		assert(t.openBlock == nil, "I4", t.Name)
		for i, b := range t.recent[t.head:] {
			end := t.next
			if rest := t.recent[t.head+i+1:]; len(rest) > 0 {
				end = rest[0].Base
			}
			assert(b.End() == end && b.Index <= ts.Store.Index && (len(b.Starts) == int(b.Count) || b.Refs != nil), "I4", t.Name, b.Base, b.End(), end)
			n := uint32(0)
			for _, r := range b.Runs {
				n += r.Count
			}
			assert(b.Refs != nil || n == b.Count && (b.Uniform || len(b.Retention) == int(b.Count)), "I4", t.Name, b.Base)
		}
		assert(t.gone <= t.next, "I5", t.Name, t.gone, t.next)
	}
}
