package replica

import (
	"sync"
	"sync/atomic"
)

// WatchKind says what a Watch is about.
type WatchKind uint8

const (
	// WatchTopic: entries were appended to the named topic.
	WatchTopic WatchKind = 1 + iota
	// WatchTopics: a topic came or went.
	WatchTopics
	// WatchDocuments: the named table of documents changed.
	WatchDocuments
	// WatchLeader: another node leads, or this node opened or closed for service as leader. It has no name.
	WatchLeader
)

// Watches are those who wait for a change of what this node has applied.
type Watches struct {
	// count lets what nobody watches cost one load.
	count atomic.Int64

	mu sync.Mutex
	by map[watchKey]map[chan struct{}]struct{}

	// keys is told of the keys that an entry changed.
	keys atomic.Pointer[func(keys []string)]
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
func (w *Watches) OnKeys(changed func(keys []string)) {
	if changed == nil {
		w.keys.Store(nil)
		return
	}
	w.keys.Store(&changed)
}

// addChannel is Add with a channel that several watches may share.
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

// signal tells those who watch the key.
func (w *Watches) signal(kind WatchKind, name string) {
	if w.count.Load() == 0 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for ch := range w.by[watchKey{kind, name}] {
		tell(ch)
	}
}

// signalAll tells everybody: the state was replaced as a whole.
func (w *Watches) signalAll() {
	w.keysChanged(nil)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, set := range w.by {
		for ch := range set {
			tell(ch)
		}
	}
}

// keysChanged tells of the keys that an entry changed; nil stands for all.
func (w *Watches) keysChanged(keys []string) {
	if f := w.keys.Load(); f != nil {
		(*f)(keys)
	}
}

func tell(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default: // it has not looked since the last one
	}
}
