//go:build !portable

package memory

import (
	"runtime/debug"

	"golang.org/x/sys/unix"
)

// AdviseHuge asks the kernel to back the next size bytes that the Go heap grows by with huge pages. It is to be called once,
// when the process starts. Nothing is allocated: pages come when they are touched, as ever, but 2 MiB with one fault.
//
// Messages pass through memory that is touched for the first time, or again after the garbage collector gave it back. On
// a virtual machine each fault takes microseconds, and there are twelve for an entry of 48 KiB. Distributions differ in
// whether programs get huge pages unasked; the Go runtime does not ask.
func AdviseHuge(size int) error {
	defer debug.FreeOSMemory()
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // each piece must get new addresses
	// The runtime zeroes, and so touches, the whole of an allocation that overlaps a page it has used before.
	const piece = 4 << 20
	for range size / piece {
		// The advice belongs to the addresses, and the heap uses these again for whatever comes.
		if err := unix.Madvise(make([]byte, piece), unix.MADV_HUGEPAGE); err != nil {
			return err
		}
	}
	return nil
}
