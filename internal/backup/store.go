package backup

import (
	"context"
	"errors"
)

// Store is a destination for backups: a directory or an object store. Names have the form "folder/file". Its methods are
// safe for concurrent use.
type Store interface {
	// Put stores an object durably. The object appears complete or not at all.
	Put(ctx context.Context, name string, data []byte) error
	// Get reads an object. The error for a missing one matches fs.ErrNotExist.
	Get(ctx context.Context, name string) ([]byte, error)
	// List returns the sizes of a folder's objects by file name. A missing folder is empty.
	List(ctx context.Context, folder string) (map[string]int64, error)
	// Delete removes an object durably.
	Delete(ctx context.Context, name string) error
	// Lock takes a shared or exclusive lock on the destination, or fails with ErrLocked. A crash releases it, possibly late.
	Lock(ctx context.Context, exclusive bool) (unlock func(), err error)
	// Path returns an object's location as the user would write it, and the destination's own for "".
	Path(name string) string
}

// Errors that callers tell apart.
var (
	// ErrLocked means that a prune and a backup met.
	ErrLocked = errors.New("another backup or prune is using the destination")
	// ErrNotFound means that the destination does not hold the requested backup.
	ErrNotFound = errors.New("no complete backup")
	// ErrDamaged means that a file of a backup is missing or fails its checksum.
	ErrDamaged = errors.New("damaged backup")
)
