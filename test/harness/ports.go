package harness

import (
	"fmt"
	"testing"

	"tercet.dev/tercet/internal/sys/freeport"
)

// FreePorts returns the first of n consecutive free loopback ports. They stay reserved until the test binary exits, so a
// restarted node can use its ports again.
func FreePorts(tb testing.TB, n int) int {
	tb.Helper()
	port, err := freeport.Choose(n)
	if err != nil {
		tb.Fatal(err)
	}
	return port
}

// FreeAddr returns a loopback address on which nothing listens.
func FreeAddr(tb testing.TB) string { return fmt.Sprintf("127.0.0.1:%d", FreePorts(tb, 1)) }
