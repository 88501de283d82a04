package rowbuf

import (
	"bytes"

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
)

type row struct{ key, value []byte }

// Scan implements kv.RowReader.
func (g *Guarded) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	for limit := sliceRowsMin; ; limit = min(2*limit, sliceRowsMax) {
		slice, more, err := g.slice(from, to, limit)
		if err != nil {
			return err
		}
		for _, r := range slice {
			if !visit(r.key, r.value) {
				return nil
			}
		}
		if !more {
			return nil
		}
		from = append(slice[len(slice)-1].key, 0)
	}
}

func (g *Guarded) slice(from, to []byte, limit int) (slice []row, more bool, err error) {
	rows, err := g.Lock()
	if err != nil {
		return nil, false, err
	}
	defer g.Unlock()
	size := 0
	err = rows.Scan(from, to, func(key, value []byte) bool {
		slice, size = append(slice, row{bytes.Clone(key), bytes.Clone(value)}), size+len(key)+len(value)
		more = len(slice) == limit || size >= sliceBytesMax
		return !more
	})
	return slice, more, err
}
