package headroom

// Evictor knows the clients that may be disconnected in a shortage.
type Evictor struct {
	// Evict disconnects the most backlogged clients until they free most bytes, or none if all would free less than least. It returns the
	// bytes without waiting for them.
	Evict func(least, most int64) (freed int64)
	// Backlog returns a lower bound of what Evict can free.
	Backlog func() int64
}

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
	freed = e.Evict(n, n+Step)
	if freed > 0 {
		g.evicted.Store(true)
	}
	return freed
}

func (g *guard) backlog() int64 {
	if e := g.evictor.Load(); e != nil {
		return e.Backlog()
	}
	return 0
}
