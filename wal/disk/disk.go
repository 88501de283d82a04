// Package disk is the minimal file system interface that the write-ahead log needs. It lets the log's real code run on a simulated disk
// that loses power (package wal/disk/sim).
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// Three rules hold for every implementation, and the log relies on nothing else:
//
//   - A write may be lost in a power failure, entirely or sector by sector, until a later Sync of the file succeeds. A block being written
//     may come back old, new, zeroed or as garbage. Blocks not written since the last Sync do not change.
//   - Create, Link, Rename and Remove are visible at once, but a power failure may undo any of them independently until a SyncDir of their
//     directory succeeds. Rename is atomic.
//   - After WriteAt or Sync fails, the file's contents are unknown until another process reads them back. A successful second Sync proves
//     nothing.
package disk

import (
	"errors"
	"io"
	"io/fs"
	"unsafe"
)

// BlockSize is the alignment of offsets, lengths and buffer addresses for direct I/O. A torn write is assumed to damage only the blocks of
// this size that it touches.
const BlockSize = 4096

// Mode says how a file is opened.
type Mode uint8

const (
	// ReadOnly opens an existing file for ReadAt only.
	ReadOnly Mode = iota
	// Buffered reads and writes through the page cache; Sync makes what was written durable.
	Buffered
	// Direct bypasses the page cache. Each WriteAt is durable when it returns, so Sync does nothing. Writes must be aligned to BlockSize in
	// offset, length and address; reads need not be.
	Direct
)

// String names the mode for logs.
func (m Mode) String() string {
	switch m {
	case ReadOnly:
		return "read-only"
	case Buffered:
		return "buffered"
	case Direct:
		return "direct"
	default:
		return "unknown"
	}
}

// ErrLocked reports that another process (or another holder in this one) has the lock.
var ErrLocked = errors.New("disk: locked by another process")

// Errors for missing and existing files, as in package io/fs. Test for them with errors.Is.
var (
	ErrNotExist = fs.ErrNotExist
	ErrExist    = fs.ErrExist
)

// FS is a file system. Names are paths with the operating system's separator. It is safe for concurrent use.
type FS interface {
	// Create makes a new empty file and opens it. It fails with ErrExist if the name is taken. The name is durable
	// only after SyncDir of its directory.
	Create(name string, mode Mode) (File, error)
	// Open opens an existing file; it never creates one (ErrNotExist).
	Open(name string, mode Mode) (File, error)
	// Rename renames a file within its directory, replacing any file of that name. Open handles stay valid.
	Rename(from, to string) error
	// Remove deletes a name. Open handles stay valid, and so do the file's other names.
	Remove(name string) error
	// Link creates a hard link, possibly in another directory of the same file system. It fails with ErrExist if the name is taken. The
	// link is durable only after SyncDir of its directory.
	Link(from, to string) error
	// Links returns a file's hard link count.
	Links(name string) (int, error)
	// List returns the base names of the entries of a directory, sorted.
	List(dir string) ([]string, error)
	// MkdirAll makes a directory and its missing parents, and makes each new name durable.
	MkdirAll(dir string) error
	// SyncDir makes all earlier Create, Link, Rename and Remove in dir durable.
	SyncDir(dir string) error
	// Lock takes an exclusive lock on a file, creating it if necessary. It fails at once with ErrLocked if the lock is held. Close or the
	// end of the process releases it.
	Lock(name string) (io.Closer, error)
	// Free returns the bytes that may still be allocated below dir.
	Free(dir string) (int64, error)
	// DirectWorks reports whether direct I/O works in dir, by writing and removing a test file.
	DirectWorks(dir string) bool
}

// File is an open file. ReadAt may run concurrently with Sync, and with WriteAt of other ranges. The caller serialises writes.
type File interface {
	io.ReaderAt
	io.WriterAt
	// Sync makes all earlier writes of this file durable, its length included.
	Sync() error
	// Allocate reserves n bytes for a new file without writing them, like fallocate. They read as zeros, and the first write to each block
	// is slower. If this is unsupported, the error matches errors.ErrUnsupported.
	Allocate(n int64) error
	// Size returns the file's length in bytes.
	Size() (int64, error)
	// Close closes the handle. It does not sync.
	Close() error
}

// Aligned returns a zeroed buffer of n bytes whose address is a multiple of BlockSize, as Direct files need it.
func Aligned(n int) []byte {
	if n == 0 {
		return nil
	}
	b := make([]byte, n+BlockSize)
	skip := 0
	if r := int(uintptr(unsafe.Pointer(unsafe.SliceData(b))) % BlockSize); r != 0 {
		skip = BlockSize - r
	}
	return b[skip : skip+n : skip+n]
}

// IsAligned reports whether the buffer, its length and the offset all lie on block boundaries.
func IsAligned(b []byte, off int64) bool {
	return off%BlockSize == 0 && len(b)%BlockSize == 0 && uintptr(unsafe.Pointer(unsafe.SliceData(b)))%BlockSize == 0
}

// AlignUp rounds n up to a multiple of BlockSize.
func AlignUp(n int64) int64 { return (n + BlockSize - 1) &^ (BlockSize - 1) }

// AlignDown rounds n down to a multiple of BlockSize.
func AlignDown(n int64) int64 { return n &^ (BlockSize - 1) }
