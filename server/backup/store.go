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
	// Get reads an object. The error for a missing one matches fs.ErrNotExist, and for an archived one ErrArchived.
	Get(ctx context.Context, name string) ([]byte, error)
	// List returns a folder's objects by file name. A missing folder is empty.
	List(ctx context.Context, folder string) (map[string]Object, error)
	// Delete removes an object durably.
	Delete(ctx context.Context, name string) error
	// Lock takes a shared or exclusive lock on the destination, or fails with ErrLocked. A crash releases it, possibly late.
	Lock(ctx context.Context, exclusive bool) (Lock, error)
	// Path returns an object's location as the user would write it, and the destination's own for "".
	Path(name string) string
}

// Object is an entry of a folder.
type Object struct {
	Size int64
	// Archived is set if the object's storage class does not allow reading it.
	Archived bool
}

// Lock is a lock on a Store. It may be a lease, which a paused or disconnected process loses.
type Lock interface {
	// Check fails with ErrLockLost unless the lock has been held without interruption, and will outlast one Delete.
	Check(ctx context.Context) error
	Release()
}

// Errors that callers tell apart.
var (
	// ErrLocked means that a prune and a backup met.
	ErrLocked = errors.New("another backup or prune is using the destination")
	// ErrLockLost means that another backup or prune may have run while the lock should have excluded it.
	ErrLockLost = errors.New("the lock on the destination was lost")
	// ErrArchived means that an object must be retrieved from an archive storage class before it can be read.
	ErrArchived = errors.New("the object is in an archive storage class: retrieve it first")
	// ErrNotFound means that the destination does not hold the requested backup.
	ErrNotFound = errors.New("no complete backup")
	// ErrCellRequired means that the newest backup is one of several cells', and no cell was named.
	ErrCellRequired = errors.New("choose the cell to restore with --cell")
	// ErrIDRequired means that the destination holds backups of several clusters, and none was named.
	ErrIDRequired = errors.New("choose the backup to restore with --id")
	// ErrPlaintext means that an unencrypted backup would be its destination's first, or follow an encrypted one.
	ErrPlaintext = errors.New("pass --encrypt-to with a public key from age-keygen, or --allow-plaintext")
	// ErrIdentity means that a backup is encrypted, and no identity was given that decrypts it.
	ErrIdentity = errors.New("no identity decrypts the backup")
	// ErrDamaged means that a file of a backup is missing or fails its checksum.
	ErrDamaged = errors.New("damaged backup")
	// ErrNodeDamaged means that the node's own data fails its checksums.
	ErrNodeDamaged = errors.New("no backup was made, because the node's data is damaged")
)

// unusable reports whether an error is a property of a stored object, as opposed to a failure to reach it.
func unusable(err error) bool { return errors.Is(err, ErrDamaged) || errors.Is(err, ErrArchived) }
