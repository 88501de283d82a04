package disk

import (
	"os"

	"golang.org/x/sys/unix"
)

// reserve gives an empty file n bytes of blocks, all or none, and leaves its length alone.
func reserve(f *os.File, n int64) error {
	return unix.FcntlFstore(f.Fd(), unix.F_PREALLOCATE, &unix.Fstore_t{Flags: unix.F_ALLOCATEALL, Posmode: unix.F_PEOFPOSMODE, Length: n})
}
