// Package memo bounds the state that a node keeps in memory for topics and groups, and can rebuild.
package memo

import (
	"sync"
)

// entriesMax bounds a Map.
const entriesMax = 1 << 16

// A Map has a node's state for each of some topics or groups. It forgets all when it is full.
type Map[K comparable, V any] struct {
	mu     sync.Mutex
	values map[K]*V
}

// Get returns a key's state, and creates it if there is none.
func (m *Map[K, V]) Get(key K, create func() *V) *V {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.values[key] == nil {
		if m.values == nil || len(m.values) >= entriesMax {
			m.values = map[K]*V{}
		}
		m.values[key] = create()
	}
	return m.values[key]
}
