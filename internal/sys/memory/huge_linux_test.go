//go:build !portable

package memory

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"unsafe"

	"tercet.dev/tercet/internal/testing/testenv"
)

// What is allocated after the advice lies where the kernel was told to use huge pages, and the advice itself takes no memory.
func TestAdviseHuge(t *testing.T) {
	testenv.Proc(t)
	if _, err := os.Stat("/sys/kernel/mm/transparent_hugepage"); err != nil {
		t.Skip("a kernel without transparent huge pages")
	}
	const size = 256 << 20
	runtime.KeepAlive(make([]byte, 16<<20)) // leaves used pages at the end of the heap
	runtime.GC()
	before := procBytes("/proc/self/status", "VmHWM:")
	if err := AdviseHuge(size); err != nil {
		t.Fatal(err)
	}
	if touched := procBytes("/proc/self/status", "VmHWM:") - before; touched > size/2 {
		t.Errorf("the advice touched %d MiB", touched>>20)
	}
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	if held := m.HeapSys - m.HeapReleased; held > size/4 {
		t.Errorf("the heap holds %d MiB after the advice", held>>20)
	}
	b := make([]byte, 32<<20)
	// Its first pages may be free ones that the heap had before.
	at := uintptr(unsafe.Pointer(&b[len(b)/2]))
	maps, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		t.Fatal(err)
	}
	within := false
	for line := range strings.Lines(string(maps)) {
		var from, to uintptr
		if n, _ := fmt.Sscanf(line, "%x-%x ", &from, &to); n == 2 {
			within = from <= at && at < to
		}
		if flags, ok := strings.CutPrefix(line, "VmFlags:"); ok && within {
			if !strings.Contains(flags, " hg") {
				t.Errorf("flags of the heap: %s", flags)
			}
			runtime.KeepAlive(b)
			return
		}
	}
	t.Fatal("the heap is not in /proc/self/smaps")
}
