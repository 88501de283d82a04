package scripting

import (
	"tercet.dev/tercet/internal/codec"
)

// This file keeps a script in the cluster when the nodes that have cached it fail or restart. Some clients send a
// script only once for each connection, or even for each process.

// Share caches the scripts of p on the other nodes, each once. A connection that can move needs that.
func (r *Runner) Share(p *Pending) {
	for _, s := range p.scripts {
		if !s.shared.Swap(true) {
			r.broadcastScript(scriptShare, s.source)
		}
	}
}

// CopyFromOthers fills the cache of a node that has just started.
func (r *Runner) CopyFromOthers() {
	for _, named := range []bool{false, true} {
		for _, response := range r.broadcastScript(scriptCopy, codec.AppendBool(nil, named)) {
			for sources := (codec.Reader{Rest: response}); len(sources.Rest) > 0; {
				if source := sources.Bytes(); !sources.Failed {
					_, _, _ = r.cache.load(source, named) // a script of another version may not compile
				}
			}
		}
	}
}

// sources encodes the scripts of one list, the least recently used first.
func (c *scriptCache) sources(named bool) (b []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	from := &c.inline
	if named {
		from = &c.named
	}
	for e := from.Back(); e != nil; e = e.Prev() {
		b = codec.AppendBytes(b, e.Value.(*cachedScript).source)
	}
	return b
}
