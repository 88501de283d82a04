package headroom

// Evictor disconnects the most backlogged clients until they free most bytes, or none if all would free less than least. It returns the
// bytes without waiting for them.
type Evictor func(least, most int64) (freed int64)

// SetEvictor installs the last resort before a refusal, until remove is called.
func SetEvictor(e Evictor) (remove func()) {
	g := process.Load()
	if g == nil {
		return func() {}
	}
	g.evictor.Store(&e)
	return func() { g.evictor.CompareAndSwap(&e, nil) }
}

// evict frees at least n bytes, or nothing.
func (g *guard) evict(n int64) (freed int64) {
	e := g.evictor.Load()
	if e == nil || n <= 0 {
		return 0
	}
	freed = (*e)(n, n+Step)
	if freed > 0 {
		g.evicted.Store(true)
	}
	return freed
}
