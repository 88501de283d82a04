package pack

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Checkpoint is the part of an engine checkpoint that concerns payload files (packs).
type Checkpoint struct {
	p      *Set
	ticket uint64
	sealed []vfs.File
	open   []vfs.File
	made   bool
	dead   []*pack
	listed []pack
}

// Checkpoint starts a checkpoint of the payload files (packs). It drops those in rewritten, and those whose last payload expires at or
// before the time expired. It calls row for each pack whose stored row changes, with nil for a row to delete.
func (p *Set) Checkpoint(expired int64, rewritten map[uint64]bool, row func(number uint64, row []byte)) (*Checkpoint, error) {
	var err error
	switch {
	case p.cur == nil:
	case p.cur.expiry <= expired:
		err = p.seal(&p.cur)
	default:
		err = p.cur.write(true)
	}
	if err != nil {
		return nil, err
	}
	c := &Checkpoint{p: p, ticket: p.queue.ticket(), sealed: p.sealed, made: p.made}
	p.sealed, p.made = nil, false
	for _, open := range []*packWriter{p.cur, p.parts} {
		if open != nil {
			c.open = append(c.open, open.f)
		}
	}
	for _, n := range slices.Sorted(maps.Keys(p.list)) {
		k := p.list[n]
		if k.expiry <= expired || rewritten[n] {
			c.dead = append(c.dead, k)
			delete(p.list, n)
			if k == p.tail {
				p.leaveSegment()
			}
			row(n, nil)
			continue
		}
		if k.size != k.listed {
			k.listed = k.size
			row(n, k.appendRow(nil))
		}
		c.listed = append(c.listed, *k)
	}
	return c, nil
}

// Sync makes the payload files that the checkpoint lists durable. It does not need the engine's lock.
func (c *Checkpoint) Sync() error {
	if err := c.p.queue.wait(c.ticket); err != nil {
		return err
	}
	for i, f := range c.sealed {
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			for _, f := range c.sealed[i+1:] {
				_ = f.Close()
			}
			return fmt.Errorf("engine: syncing a pack: %w", err)
		}
	}
	for _, f := range c.open {
		if err := f.Sync(); err != nil {
			return fmt.Errorf("engine: syncing a pack: %w", err)
		}
	}
	if c.made {
		return c.p.o.SyncDir()
	}
	return nil
}

// Finish deletes the dropped packs once the checkpoint is durable. If a deletion fails, the next start repeats it. Finish does not need the
// engine's lock.
func (c *Checkpoint) Finish() {
	c.p.durable = c.listed
	for _, k := range c.dead {
		if err := c.p.remove(k); err != nil && !errors.Is(err, fs.ErrNotExist) {
			c.p.o.Logger.Warn("cannot remove an obsolete pack file", "file", c.p.Path(k.number), "error", err)
		}
		c.p.Damage.Forget(k.number)
	}
}

// remove deletes a payload file. Unlinking it, or closing its last handle, frees its disk blocks. That is slow, so it happens outside the
// lock that readers of other files need. The exception is a linked WAL segment, which is returned to the WAL under the lock, and which the
// WAL may unlink then.
func (p *Set) remove(k *pack) (err error) {
	_, damaged := p.Damage.Packs()[k.number]
	recycle := k.inLog && p.o.Log != nil && !damaged
	if !recycle {
		err = p.fs.Remove(p.Path(k.number))
	}
	p.mu.Lock()
	f := p.open[k.number]
	delete(p.open, k.number)
	if recycle {
		err = p.o.Log.Recycle(p.Path(k.number)) // return the linked segment to the WAL under the lock, because the WAL may overwrite the file at once
	}
	p.mu.Unlock()
	if f != nil {
		_ = f.Close() // opened read-only, so Close cannot lose data
	}
	return err
}

// Discardable reports whether a pack's file exists, and is no longer appended to.
func (p *Set) Discardable(number uint64) bool {
	k := p.list[number]
	if k == p.tail || p.cur != nil && p.cur.pack == k || p.parts != nil && p.parts.pack == k {
		return false
	}
	_, err := p.fs.Stat(p.Path(number))
	return err == nil
}

// Discard deletes the file of a pack that stays listed, and from then on reads as missing. It does not
// need the engine's lock.
func (p *Set) Discard(number uint64) error { return p.remove(&pack{number: number}) }

// File describes a payload file in a checkpoint. Size is the length that the checkpoint covers, and DiskBytes the file's size on disk.
type File struct {
	Number, Size, DiskBytes uint64
	InLog                   bool
}

// Durable returns the payload files that the durable checkpoint lists. It must not run concurrently with a checkpoint.
func (p *Set) Durable() []File {
	files := make([]File, len(p.durable))
	for i, k := range p.durable {
		files[i] = File{Number: k.number, Size: k.listed, DiskBytes: k.takes(), InLog: k.inLog}
	}
	return files
}
