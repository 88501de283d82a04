package scripting

import (
	"container/list"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/compat/internal/lua/keyless"
	"tercet.dev/tercet/compat/internal/lua/script"
	"tercet.dev/tercet/internal/limits"
)

// cachedScript is a Lua script in the cache. Only scripts that compile are cached.
type cachedScript struct {
	*script.Script
	source  []byte
	keyless keyless.History
	// shared is set once this node has sent the script to the others for a connector's client.
	shared atomic.Bool

	// list is the LRU list that holds the script, and element its position there. The cache's lock guards both.
	list    *scriptList
	element *list.Element
}

// scriptCache holds a node's scripts. It is not replicated: a node that lacks a script asks the others.
//
// Scripts sent only with EVAL are in one LRU list, and those used with SCRIPT LOAD or EVALSHA in another. A client that generates many
// different EVAL scripts therefore cannot evict the loaded ones.
type scriptCache struct {
	mu            sync.Mutex
	bySHA         map[string]*cachedScript
	inline, named scriptList
}

// scriptList is an LRU list of cached scripts, with the most recently used at the front.
type scriptList struct {
	list.List
	bytes int
}

// scriptOverhead is the size charged for a cached script in addition to its source.
const scriptOverhead = 1 << 10

// get returns a script, or nil. named says that a client has asked for it by its SHA-1.
func (c *scriptCache) get(sha string, named bool) *cachedScript {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.bySHA[sha]
	if s != nil {
		c.useLocked(s, named)
	}
	return s
}

// load returns the cached script with the given source, compiling it if needed, and reports whether it was added. The text of a compile
// error is the error reply for the client.
func (c *scriptCache) load(source []byte, named bool) (s *cachedScript, added bool, err error) {
	return c.loadWith(script.Compile, source, named)
}

func (c *scriptCache) loadWith(compile func([]byte) (*script.Script, error), source []byte, named bool) (s *cachedScript, added bool, err error) {
	s = c.get(script.SHA(source), named)
	if s != nil {
		return s, false, nil
	}
	compiled, err := compile(source)
	if err != nil {
		return nil, false, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s = c.bySHA[compiled.SHA]
	if s == nil {
		if c.bySHA == nil {
			c.bySHA = map[string]*cachedScript{}
		}
		s = &cachedScript{Script: compiled, source: append([]byte{}, source...)}
		c.bySHA[s.SHA] = s
	}
	c.useLocked(s, named)
	return s, true, nil
}

func (c *scriptCache) useLocked(s *cachedScript, named bool) {
	to := &c.inline
	if named || s.list == &c.named {
		to = &c.named
	}
	if s.list == to {
		to.MoveToFront(s.element)
		return
	}
	if s.list != nil {
		s.unlink()
	}
	s.list, s.element = to, to.PushFront(s)
	to.bytes += len(s.source) + scriptOverhead
	for to.bytes > limits.ScriptCacheBytesMax && to.Len() > 1 {
		oldest := to.Back().Value.(*cachedScript)
		oldest.unlink()
		delete(c.bySHA, oldest.SHA)
	}
}

func (s *cachedScript) unlink() {
	s.list.Remove(s.element)
	s.list.bytes -= len(s.source) + scriptOverhead
}

func (c *scriptCache) flush() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.bySHA, c.inline, c.named = nil, scriptList{}, scriptList{}
}
