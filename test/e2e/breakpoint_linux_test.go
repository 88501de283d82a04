//go:build !portable

package e2e

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/test/harness"
)

// stopAtLogLine calls begin, and returns the first of the nodes that then logs a line with all the words. That node is stopped, and the
// caller must resume or kill it.
//
// Polling the log would be too late by several commits on a busy machine. Instead, an inotify descriptor makes the kernel send SIGSTOP to
// a node whenever it writes to its log, and the node is resumed after every other line.
func stopAtLogLine(tb testing.TB, nodes []*harness.Node, words []string, begin func()) (hit *harness.Node) {
	tb.Helper()
	must := func(result int, err error) int {
		tb.Helper()
		if err != nil {
			tb.Fatal(err)
		}
		return result
	}
	type watch struct {
		inotify int
		log     *os.File
	}
	watches := map[*harness.Node]watch{}
	defer func() {
		for n, w := range watches {
			// Closing is asynchronous while a forked child holds the descriptor, so turn the signal off first.
			must(unix.FcntlInt(uintptr(w.inotify), unix.F_SETFL, 0))
			must(0, errors.Join(unix.Close(w.inotify), w.log.Close()))
			if n != hit {
				n.Resume()
			}
		}
	}()
	for _, n := range nodes {
		log, err := os.Open(n.Log)
		must(0, err)
		_, err = log.Seek(0, io.SeekEnd)
		must(0, err)
		fd := must(unix.InotifyInit1(unix.IN_CLOEXEC))
		watches[n] = watch{fd, log}
		must(unix.FcntlInt(uintptr(fd), unix.F_SETOWN, n.Process().PID))
		must(unix.FcntlInt(uintptr(fd), unix.F_SETSIG, int(syscall.SIGSTOP)))
		must(unix.FcntlInt(uintptr(fd), unix.F_SETFL, unix.O_ASYNC|unix.O_NONBLOCK))
		must(unix.InotifyAddWatch(fd, n.Log, unix.IN_MODIFY))
	}
	begin()
	events := make([]byte, 4096)
	for deadline := time.Now().Add(harness.Patience(10 * time.Second)); time.Now().Before(deadline); time.Sleep(2 * time.Millisecond) {
		for n, w := range watches {
			stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", n.Process().PID))
			must(0, err)
			_, _ = unix.Read(w.inotify, events) // an unread event would absorb the next one, and its signal
			text, err := io.ReadAll(w.log)
			must(0, err)
			for line := range strings.Lines(string(text)) {
				fields := strings.Fields(line)
				if !slices.ContainsFunc(words, func(word string) bool { return !slices.Contains(fields, word) }) {
					return n
				}
			}
			if strings.Contains(string(stat), ") T ") {
				n.Resume()
			}
		}
	}
	tb.Fatalf("no node logged %q", words)
	return nil
}
