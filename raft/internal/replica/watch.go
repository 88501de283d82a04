package replica

import (
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/internal/syncutil"
)

// WatchKind selects the kind of change that a watch reports.
type WatchKind uint8

const (
	// WatchTopic: entries were appended to the named topic.
	WatchTopic WatchKind = 1 + iota
	// WatchTopics: a topic was created or deleted.
	WatchTopics
	// WatchDocuments: the named table of replicated configuration values changed.
	WatchDocuments
	// WatchLeader: the leader changed, or this node started or stopped serving as leader. It takes no name.
	WatchLeader
)

// Watches notifies subscribers of changes to this node's applied state.
type Watches struct {
	// count is the number of watches. It lets signal skip the lock when there are none.
	count atomic.Int64

	mu sync.Mutex
	by map[watchKey]map[chan struct{}]struct{}

	// keys is the callback that is told which Valkey keys each applied entry changed. OnKeys sets it.
	keys atomic.Pointer[func(keys []string, by []origin.Command)]
}

type watchKey struct {
	kind WatchKind
	name string
}

// Add starts a watch. It returns the channel that is signalled, and the function that ends the watch.
func (w *Watches) Add(kind WatchKind, name string) (<-chan struct{}, func()) {
	return w.addChannel(watchKey{kind, name}, make(chan struct{}, 1))
}

// OnKeys sets the function that is told which keys each entry changed; nil removes it.
func (w *Watches) OnKeys(changed func(keys []string, by []origin.Command)) {
	if changed == nil {
		w.keys.Store(nil)
		return
	}
	w.keys.Store(&changed)
}

// addChannel starts a watch that signals ch, which several watches may share.
func (w *Watches) addChannel(key watchKey, ch chan struct{}) (<-chan struct{}, func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.by == nil {
		w.by = make(map[watchKey]map[chan struct{}]struct{})
	}
	if w.by[key] == nil {
		w.by[key] = make(map[chan struct{}]struct{})
	}
	w.by[key][ch] = struct{}{}
	w.count.Add(1)
	return ch, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if _, there := w.by[key][ch]; !there {
			return
		}
		w.count.Add(-1)
		delete(w.by[key], ch)
		if len(w.by[key]) == 0 {
			delete(w.by, key)
		}
	}
}

func (w *Watches) signal(kind WatchKind, name string) {
	if w.count.Load() == 0 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for ch := range w.by[watchKey{kind, name}] {
		syncutil.Signal(ch)
	}
}

// signalAll notifies all watchers, after a snapshot has replaced the state.
func (w *Watches) signalAll() {
	w.keysChanged(nil, nil)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, set := range w.by {
		for ch := range set {
			syncutil.Signal(ch)
		}
	}
}

// keysChanged reports the keys that an entry changed. nil means all keys.
func (w *Watches) keysChanged(keys []string, by []origin.Command) {
	if f := w.keys.Load(); f != nil {
		(*f)(keys, by)
	}
}
