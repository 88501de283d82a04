//go:build !portable

package logging

import (
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// pipeBytes is the default of fs.pipe-max-size, and more than all buffers of a Queue.
const pipeBytes = 1 << 20

// growPipe makes room in a full pipe, so that its reader finds the last lines even after this process has exited.
func growPipe(out io.Writer) {
	if f, ok := out.(*os.File); ok {
		_, _ = unix.FcntlInt(f.Fd(), unix.F_SETPIPE_SZ, pipeBytes) // it may be no pipe
	}
}
