package valkeycopy

import "sync"

const (
	// windowBytes is the target for the pages of all keys in flight. They share a connection, so the last of them must
	// arrive within replyTimeout, and the source buffers them meanwhile.
	windowBytes = 32 << 20
	// pageBytesAtFirst is the estimate before any key has been read.
	pageBytesAtFirst = 4 << 20
	// decay is the inverse of the share by which a small key lowers the estimate.
	decay = 16
)

// A window limits the keys in flight by their size. A key has one page in flight at a time, whose size no command tells
// beforehand, so the window assumes the largest of the recent ones. SCAN returns keys in the order of their hashes, which
// makes those a fair sample.
type window struct {
	mu   sync.Mutex
	room sync.Cond
	// keys counts those in flight, and pageBytes is the estimate for each.
	keys, pageBytes int
}

func newWindow() *window {
	w := &window{pageBytes: pageBytesAtFirst}
	w.room.L = &w.mu
	return w
}

// enter waits for room for a key.
func (w *window) enter() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.keys > 0 && (w.keys+1)*w.pageBytes > windowBytes {
		w.room.Wait()
	}
	w.keys++
	w.room.Signal() // the next may fit too
}

func (w *window) leave() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.keys--
	w.room.Signal()
}

// notePage takes the size of a reply.
func (w *window) notePage(bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pageBytes = max(w.pageBytes, bytes)
}

// noteKey takes the largest page of a key that has been read. Only this lowers the estimate, because a large key has
// small replies too.
func (w *window) noteKey(largest int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pageBytes = max(w.pageBytes-w.pageBytes/decay, largest)
}
