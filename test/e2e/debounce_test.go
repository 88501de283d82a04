package e2e

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestSDKDebounce kills the leader while the unmodified SDK sends series of edits.
//
//tier:processes
func TestSDKDebounce(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	harness.InstallPackages(t, "sdk")
	c := harness.Start(t, harness.Options{Args: []string{"--virtual-clock"}})
	followers, leader := c.Followers()
	runNode(t, "debounce.test.mjs", 1, fmt.Sprint("TERCET_VICTIM=", leader.Process().PID), sdkNodes(leader, followers...))
	leader.Kill() // tells the harness that it is dead
	leader.Start()
	c.WaitInSync(c.Zones()...)
	c.EqualHashes()
	harness.Until(t, time.Minute, "the count of replaced messages", func() error {
		if n := gauge(t, leader, "tercet_messages_replaced_total"); n != 4*29 {
			return fmt.Errorf("%v for 4 keys with 30 edits each", n)
		}
		return nil
	})
}
