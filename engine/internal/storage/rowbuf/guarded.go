package rowbuf

import (
	"slices"

	"tercet.dev/tercet/engine/kv"
)

// Guarded reads rows that another goroutine modifies. It holds the lock only for one row or one batch of a scan, and never while a callback
// runs.
type Guarded struct {
	// Lock takes the lock and returns the rows. After an error the lock is not held.
	Lock   func() (kv.RowReader, error)
	Unlock func()
}

// Get implements kv.RowReader.
func (g *Guarded) Get(key []byte) ([]byte, bool, error) {
	rows, err := g.Lock()
	if err != nil {
		return nil, false, err
	}
	defer g.Unlock()
	return rows.Get(key)
}

// The batches of a scan double from sliceRowsMin to sliceRowsMax rows, because most scans end early.
const (
	sliceRowsMin  = 16
	sliceRowsMax  = 512
	sliceBytesMax = 1 << 20
	sliceSkips    = 8 * kv.StepSkips
	// The rows of a batch share blocks of memory.
	sliceBlockBytes = 32 << 10
)

type row struct{ key, value []byte }

// Scan implements kv.RowReader.
func (g *Guarded) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	for limit := sliceRowsMin; ; limit = min(2*limit, sliceRowsMax) {
		slice, resume, err := g.slice(from, to, limit)
		if err != nil {
			return err
		}
		for _, r := range slice {
			if !visit(r.key, r.value) {
				return nil
			}
		}
		if resume == nil {
			return nil
		}
		from = resume
	}
}

// Step implements kv.RowReader. It never ends early, since it holds the lock only briefly whatever was deleted.
func (g *Guarded) Step(from, to []byte, _ *kv.Skips, visit func(key, value []byte) bool) ([]byte, error) {
	return nil, g.Scan(from, to, visit)
}

// slice copies the next rows. resume is nil if they are the last.
func (g *Guarded) slice(from, to []byte, limit int) (slice []row, resume []byte, err error) {
	rows, err := g.Lock()
	if err != nil {
		return nil, nil, err
	}
	defer g.Unlock()
	var copies []byte
	size, full := 0, false
	resume, err = rows.Step(from, to, new(sliceSkips), func(key, value []byte) bool {
		n := len(key) + len(value)
		if n > cap(copies)-len(copies) {
			copies = make([]byte, 0, max(n, min(n*(limit-len(slice)), sliceBlockBytes)))
		}
		copies = append(append(copies, key...), value...)
		copied := slices.Clip(copies[len(copies)-n:])
		slice, size = append(slice, row{copied[:len(key):len(key)], copied[len(key):]}), size+n
		full = len(slice) == limit || size >= sliceBytesMax
		return !full
	})
	if full {
		resume = append(slice[len(slice)-1].key, 0)
	}
	return slice, resume, err
}
