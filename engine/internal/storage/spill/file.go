package spill

import (
	"errors"
	"io"
	"time"
)

const (
	// growPages is the growth of the file for which Config.Room is asked at a time.
	growPages = 256
	// Holes are punched once garbageMin pages, and a sixteenth of the file, are free. A hole has at most holeMax pages,
	// because writes to the file wait for it.
	garbageMin = 256
	holeMax    = 1024
	// readBackMax bounds the pages that are read in order to delete a file that supports holes.
	readBackMax = 16
)

// File holds the pages that are not in memory.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	// PunchHole returns the disk space of a range, or errors.ErrUnsupported. It may run beside reads and writes of other ranges.
	PunchHole(offset, length int64) error
}

type backingFile struct {
	File
	sparse bool // it supports holes
	pages  int  // those that occupy disk space
	room   int  // the pages by which it may still grow
	// unpunched is the garbage that was left when punching last failed.
	unpunched int
	// punching is set while Pool.punchHoles runs. That then closes the file, if the pool has let go of it.
	punching bool
}

func (id pageID) position() int64 { return int64(id-1) * pageBytes }

func (p *Pool) read(f *frame) error {
	if p.file == nil {
		return errors.New("the file is closed")
	}
	p.work.Reads++
	began := time.Now()
	n, err := p.file.ReadAt(f.bytes(), f.id.position())
	p.work.Waited += time.Since(began)
	if n < pageBytes {
		return err
	}
	if f.sum != f.checksum(f.id) {
		return errors.New("wrong checksum")
	}
	f.header = f.words[0]
	return nil
}

func (p *Pool) write(f *frame) error {
	if p.file == nil {
		file, err := p.config.Create()
		if err != nil {
			return err
		}
		p.file = &backingFile{File: file, sparse: !errors.Is(file.PunchHole(0, pageBytes), errors.ErrUnsupported)}
	}
	number, bit := f.id.extent()
	grows := p.extents[number].stored&bit == 0
	if grows && p.file.room == 0 {
		if err := p.config.Room(growPages * pageBytes); err != nil {
			return err
		}
		p.file.room = growPages
	}
	f.sum = f.checksum(f.id)
	// A vfs.File may overwrite the buffer that it is given, and the page must survive a failure.
	scratch := p.takeFrame()
	*scratch.page, p.spare = *f.page, append(p.spare, scratch)
	if _, err := p.file.WriteAt(scratch.bytes(), f.id.position()); err != nil {
		return err
	}
	if grows {
		p.extents[number].stored |= bit
		p.file.pages++
		p.file.room--
	}
	p.failing = false
	return nil
}

// shrinkFile deletes the file if the remaining pages fit in memory, and otherwise has holes punched if that pays.
func (p *Pool) shrinkFile() {
	file := p.file
	if file == nil {
		return
	}
	if p.pages > p.limit/2 || file.sparse && p.pages-len(p.clock) > readBackMax {
		file.unpunched = min(file.unpunched, p.garbage)
		p.punchDue = file.sparse && !file.punching && p.hasGarbage()
		return
	}
	for id := range p.table {
		if p.table[id].next != 0 {
			p.get(pageID(id)).dirty = true
		}
	}
	p.forgetFile()
	if !file.punching {
		p.config.Spawn(file.close) // deleting a large file takes long
	}
}

func (p *Pool) hasGarbage() bool {
	return p.garbage-p.file.unpunched >= max(garbageMin, p.file.pages/16)
}

func (p *Pool) forgetFile() {
	p.file, p.garbage, p.punchDue = nil, 0, false
	for i := range p.extents {
		p.extents[i].stored = 0
	}
}

func (f *backingFile) close() {
	_ = f.Close() // its contents are not needed
}

// punchHoles returns the disk space of the free pages. It does not hold the lock while it waits for the file system.
func (p *Pool) punchHoles(file *backingFile) {
	p.mu.Lock()
	for p.file == file && p.hasGarbage() {
		failed := false
		for id := pageID(1); p.file == file && int(id) < len(p.table); id++ {
			if p.isGarbage(id) {
				end, err := p.punchFrom(file, id)
				id, failed = end-1, failed || err != nil
			}
		}
		if failed {
			file.unpunched = p.garbage
		}
	}
	file.punching = false
	forgotten := p.file != file
	p.mu.Unlock()
	if forgotten {
		file.close()
	}
}

func (p *Pool) isGarbage(id pageID) bool {
	number, bit := id.extent()
	return number < len(p.extents) && p.extents[number].stored&^p.extents[number].taken&bit != 0
}

// punchFrom punches one run of free pages, which nobody can allocate meanwhile.
func (p *Pool) punchFrom(file *backingFile, from pageID) (end pageID, _ error) {
	for end = from; end-from < holeMax && p.isGarbage(end); end++ {
		p.take(end.extent())
	}
	p.mu.Unlock()
	err := file.PunchHole(from.position(), end.position()-from.position())
	p.mu.Lock()
	for id := from; id < end; id++ {
		number, bit := id.extent()
		if err == nil {
			p.extents[number].stored &^= bit
			file.pages--
		}
		p.release(number, bit)
	}
	return end, err
}
