package pack

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// ErrGone is returned for a payload file that was removed since the payload's location was looked up.
var ErrGone = errors.New("engine: the pack is gone")

// Errors of Read match one of these if they say more than that the file is damaged.
var (
	// ErrChecksum means that a payload was read in full and does not match its checksum.
	ErrChecksum = errors.New("checksum mismatch")
	// ErrIO means that opening or reading the file failed.
	ErrIO = errors.New("I/O error")
	// ErrNeverHeld means that the location is a placeholder for a payload that this node never had.
	ErrNeverHeld = errors.New("never held")
)

// readError makes an error match kind.
type readError struct {
	error
	kind error
}

func (e readError) Unwrap() []error { return []error{e.error, e.kind} }

// Read returns the payload of a block.
func (p *Set) Read(topic, base uint64, at Location) ([]byte, error) {
	if at.IsPlaceholder() {
		return nil, p.placeholderError(at)
	}
	payload, err := p.read(topic, base, at)
	if err != nil {
		p.reopen(at.Pack)
	}
	return payload, err
}

func (p *Set) read(topic, base uint64, at Location) ([]byte, error) {
	if at.InLog {
		return p.readLog(at)
	}
	buf := make([]byte, packHead+int(at.Length))
	if p.queue.read(at, buf) {
		return buf[packHead:], nil
	}
	if err := p.readAt(at, buf); err != nil {
		return nil, err
	}
	if xxhash.Sum64(buf[8:]) != binary.LittleEndian.Uint64(buf) || binary.LittleEndian.Uint64(buf[8:]) != topic ||
		binary.LittleEndian.Uint64(buf[16:]) != base || binary.LittleEndian.Uint32(buf[24:]) != at.Length {
		return nil, p.damaged(at, buf)
	}
	return buf[packHead:], nil
}

// damaged returns the error for bytes that fail their checksum. Zeros are no evidence of
// corruption, because an unfinished copy into a sparse or preallocated file reads the same.
func (p *Set) damaged(at Location, read []byte) error {
	if isZero(read) {
		return p.o.Corrupt(p.Path(at.Pack), fmt.Sprintf("the block at byte %d is all zeros", at.offset))
	}
	return readError{p.o.Corrupt(p.Path(at.Pack), fmt.Sprintf("the block at byte %d is damaged", at.offset)), ErrChecksum}
}

func isZero(b []byte) bool { return !slices.ContainsFunc(b, func(c byte) bool { return c != 0 }) }

func (p *Set) readAt(at Location, buf []byte) (err error) {
	for done := 0; done < len(buf) && err == nil; {
		err = p.o.Gate.Pass(len(buf)-done, func(size int) error {
			done += size
			return p.readPiece(at, buf[done-size:done], done-size)
		})
	}
	return err
}

// readPiece reads the bytes that are skip bytes into a payload.
func (p *Set) readPiece(at Location, buf []byte, skip int) error {
	return p.use(at.Pack, func(f vfs.File) error {
		switch n, err := f.ReadAt(buf, int64(at.offset)+int64(skip)); {
		case n == len(buf):
			return nil
		case err == nil || errors.Is(err, io.EOF):
			return p.o.Corrupt(p.Path(at.Pack), fmt.Sprintf("ends within the block at byte %d", at.offset))
		default:
			return readError{fmt.Errorf("engine: reading a pack: %w", err), ErrIO}
		}
	})
}

// use calls do with a pack's file, opening it for reading if necessary.
func (p *Set) use(number uint64, do func(f vfs.File) error) error {
	p.mu.RLock()
	f := p.open[number]
	if f != nil {
		defer p.mu.RUnlock()
		return do(f)
	}
	p.mu.RUnlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	f = p.open[number]
	if f == nil {
		if p.open == nil {
			return fs.ErrClosed
		}
		var err error
		if f, err = p.fs.Open(p.Path(number), vfs.RandomReadsOption); errors.Is(err, fs.ErrNotExist) {
			return ErrGone
		} else if err != nil {
			return readError{fmt.Errorf("engine: opening %s: %w", Name(number), err), ErrIO}
		}
		for n, other := range p.open { // close arbitrary files; the choice affects only speed
			if len(p.open) < packHandles {
				break
			}
			_ = other.Close() // opened read-only, so Close cannot lose data
			delete(p.open, n)
		}
		p.open[number] = f
	}
	return do(f)
}

// Unwritten reports whether a payload is still in memory only.
func (p *Set) Unwritten(at Location) bool { return p.queue.holds(at) }

// Flush starts writing the partly filled write buffer, and returns a function that waits until everything appended so far is in its file.
// Flush needs the engine's lock; the function does not.
func (p *Set) Flush() (wait func() error) {
	var err error
	if p.cur != nil {
		err = p.cur.write(true)
	}
	ticket := p.queue.ticket()
	return func() error {
		if err != nil {
			return err
		}
		return p.queue.wait(ticket)
	}
}

// Evict drops a payload from the page cache, so that the next read comes from the disk.
func (p *Set) Evict(at Location) error {
	return p.use(at.Pack, func(f vfs.File) error {
		forget(f, int64(at.offset), packHead+int64(at.Length))
		return nil
	})
}

// reopen makes the next read of a pack open its file again, in case that has been replaced. While
// the name does not exist, the open file is kept: it may be the only way to the bytes.
func (p *Set) reopen(number uint64) {
	if _, err := p.fs.Stat(p.Path(number)); err != nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := p.open[number]; f != nil {
		_ = f.Close() // opened read-only, so Close cannot lose data
		delete(p.open, number)
	}
}

// CloseFiles closes the files that are open for reading. Read opens them again.
func (p *Set) CloseFiles() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range p.open {
		_ = f.Close() // opened read-only, so Close cannot lose data
	}
	clear(p.open)
}
