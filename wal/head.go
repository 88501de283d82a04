package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"syscall"

	"tercet.dev/tercet/wal/disk"
)

// The head file is an empty file whose name has the number of the newest segment with a durable batch. Without it, a log that has lost its
// newest segments would look like an older log.
const headPrefix = "head-"

func headName(id uint64) string { return fmt.Sprintf("%s%016x", headPrefix, id) }

// advanceHead renames the head file after a segment that has a durable batch. It does not sync, because an outdated name only weakens the
// check. The caller holds commitMu.
func (w *WAL) advanceHead(id uint64) error {
	if w.head == id {
		return nil
	}
	name, err := w.path(headName(id)), fs.ErrNotExist
	if w.head != 0 {
		err = w.fs.Rename(w.path(headName(w.head)), name)
	}
	if errors.Is(err, fs.ErrNotExist) {
		var f disk.File
		if f, err = w.fs.Create(name, disk.Buffered); err == nil {
			err = f.Close()
		}
	}
	switch {
	case err == nil:
		w.head = id
	case !errors.Is(err, syscall.ENOSPC): // on a full disk, the next batch tries again
		return fmt.Errorf("create %s: %w", name, err)
	}
	return nil
}
