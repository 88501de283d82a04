package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"tercet.dev/tercet/wal/disk"
)

// mountPointEntry is the one entry allowed in an empty directory, because a fresh file system has it.
const mountPointEntry = "lost+found"

// Create locks an empty or absent directory and calls fill to populate it and to complete the node's new identity (node.json). The identity
// is written last, so Open refuses what a crash leaves behind. After an error the directory is empty again.
func Create(path, name string, fill func(*Dir) error) (err error) {
	entries, err := os.ReadDir(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		if e.Name() != mountPointEntry {
			return &StartError{Kind: ErrForeign, Message: fmt.Sprintf("%s is not empty: it contains %s", path, e.Name()), Remedy: "use a new or empty directory"}
		}
	}
	d, err := lock(disk.OS(), path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	d.Identity = newIdentity(name)
	if err = fill(d); err == nil {
		err = d.SetIdentity(d.Identity)
	}
	if err == nil {
		return d.chownLike(".", nil, []string{"."}) // give the files to the data directory's owner, because root may be restoring for a service user
	}
	entries, _ = os.ReadDir(path)
	for _, e := range entries {
		if e.Name() != mountPointEntry {
			err = errors.Join(err, os.RemoveAll(d.Join(e.Name())))
		}
	}
	return err
}
