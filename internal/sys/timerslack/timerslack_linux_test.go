//go:build !portable

package timerslack

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/internal/testing/testenv"
)

// init runs the programs that the tests start.
func init() {
	if len(os.Args) < 2 {
		return
	}
	switch os.Args[1] {
	case "widen":
		Widen()
		slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
		fmt.Println(os.Getpid(), slack, err, os.Args[2:])
		os.Exit(0)
	case "second-thread":
		var other sync.WaitGroup
		other.Go(Widen)
		other.Wait()
		fallthrough
	case "first-thread":
		Widen()
		var signal int32
		_, _, _ = unix.RawSyscall(unix.SYS_PRCTL, unix.PR_GET_PDEATHSIG, uintptr(unsafe.Pointer(&signal)), 0)
		fmt.Print(unix.Signal(signal))
		os.Exit(0)
	}
}

func TestParentDeathSignalIsKept(t *testing.T) {
	testenv.Proc(t)
	for _, program := range []string{"first-thread", "second-thread"} {
		cmd := exec.Command(os.Args[0], program)
		cmd.SysProcAttr = &unix.SysProcAttr{Pdeathsig: unix.SIGTERM}
		if out, err := cmd.CombinedOutput(); string(out) != unix.SIGTERM.String() {
			t.Errorf("%s: %s, %v", program, out, err)
		}
	}
}

// TestWiden: the program runs in the same process, with its arguments, under the wide slack; and once only.
func TestWiden(t *testing.T) {
	testenv.Proc(t)
	var out strings.Builder
	cmd := exec.Command(os.Args[0], "widen", "a", "b c")
	cmd.Stdout, cmd.Stderr = &out, os.Stderr
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
	slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	if slack == kernelDefault { // a test's own slack is the program's otherwise
		slack = int(Wide.Nanoseconds())
	}
	if want := fmt.Sprintf("%d %d <nil> [a b c]\n", cmd.Process.Pid, slack); out.String() != want {
		t.Errorf("it says %q, want %q", out.String(), want)
	}
}
