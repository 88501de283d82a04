package spill

// resizePages bounds the evictions of one Resize, because each may be a write.
const resizePages = 32

// Resize moves the memory budget a step towards bytes, and reports whether it has arrived. It counts as a reader of all containers.
func (p *Pool) Resize(bytes int64) (done bool) {
	p.mu.Lock()
	defer p.unlock()
	want := int(max(bytes, 0) / pageBytes)
	p.limit = max(want, min(p.limit, len(p.clock))-resizePages)
	return p.limit == want
}
