package engine

// totalsTopics limits the topics that Totals visits each time it takes the lock, which blocks
// Apply.
const totalsTopics = 256

// totalsBlocks is how many blocks are counted exactly for a group that is read by deployment. The
// rest is sampled.
const totalsBlocks = 256

// Totals returns statistics summed over all topics and groups. It lets Apply run between batches of
// topics, so the result is not a consistent snapshot.
func (e *Engine) Totals() Totals {
	e.dbMu.RLock()
	defer e.dbMu.RUnlock()
	e.warmCounts(&Query{Kind: QueryTopics})
	e.mu.RLock()
	incs := sortedKeys(e.byInc)
	out := Totals{Topics: len(e.topics), Uploads: len(e.uploads)}
	e.mu.RUnlock()
	for len(incs) > 0 {
		n := min(len(incs), totalsTopics)
		e.addTotals(&out, incs[:n])
		incs = incs[n:]
	}
	return out
}

// addTotals adds the statistics of the given topics to out.
func (e *Engine) addTotals(out *Totals, incs []uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	defer e.recoverPageFault(nil)
	now := e.stamp.Cluster
	for _, inc := range incs {
		t := e.byInc[inc]
		if t == nil {
			continue // deleted meanwhile
		}
		out.Groups += len(t.groups)
		out.Delayed += t.delayed
		lowest := t.next
		for _, g := range t.byInc {
			g.fold(now, foldAll)
			lowest = min(lowest, max(g.next, t.first, t.gone))
			out.Ready += e.readyTotal(g, now)
			out.Inflight += uint64(g.inflight)
			out.Parked += uint64(g.parkedCount)
			out.Waiting += uint64(max(g.unsettled()-g.ahead-g.inflight, 0))
		}
		if lowest == t.next || e.db == nil {
			continue
		}
		b, i, err := e.firstLive(t, nil, lowest, now, false)
		if err != nil || b == nil {
			continue
		}
		if at := b.publishedWall(i); out.OldestAt == 0 || at < out.OldestAt {
			out.OldestAt = at
		}
	}
}

// readyTotal counts the live messages that a group has not received yet. It returns 0 if the store
// cannot be read.
func (e *Engine) readyTotal(g *group, now int64) uint64 {
	if e.db == nil {
		return 0
	}
	n, _, _ := e.backlog(g, totalsBlocks, now)
	return n
}
