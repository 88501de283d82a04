package compat

import (
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestFrozenNodeGetsNoJobs blocks workers at a follower, freezes it, and then adds jobs that could not be delivered twice.
//
//tier:processes
func TestFrozenNodeGetsNoJobs(t *testing.T) {
	testenv.Integration(t)
	c := harness.Start(t, harness.Options{})
	followers, leader := c.Followers()
	frozen, producer := followers[0], dial(t, leader.Valkey)
	producer.must(t, "XGROUP CREATE stream noack $ MKSTREAM")
	producer.must(t, "XGROUP CREATE stream once $")
	producer.must(t, "TERCET SETGROUP stream once MAXDELIVERIES 1")
	waits := []string{"BRPOP list 0", "BZPOPMIN sorted 0", "XREADGROUP GROUP noack w NOACK BLOCK 0 STREAMS stream >", "XREADGROUP GROUP once w BLOCK 0 STREAMS stream >"}
	const workers, jobs = 20, 30
	for _, wait := range waits {
		for range workers {
			dial(t, frozen.Valkey).send(wait)
		}
	}
	testenv.Eventually(t, "the workers to wait on the leader", func() bool {
		metrics, _ := c.Leader().Metrics()
		return strings.Contains(metrics, fmt.Sprintf("tercet_receives_parked %d\n", workers*len(waits)))
	})
	frozen.Pause()
	healthy := dial(t, followers[1].Valkey)
	healthy.send(waits[0])
	for i := range jobs {
		for _, add := range []string{"LPUSH list ", "ZADD sorted 0 ", "XADD stream * job "} {
			producer.must(t, fmt.Sprint(add, i))
		}
	}
	if got, err := healthy.reply(); got != "[list 0]" {
		t.Errorf("the worker behind the frozen ones got %s, %v", got, err)
	}
	frozen.Kill()
	for read, want := range map[string]int{"LLEN list": jobs - 1, "ZCARD sorted": jobs} {
		if got := settled(t, leader.Valkey, read); got != fmt.Sprint(want) {
			t.Errorf("%s: %s, want %d", read, got, want)
		}
	}
	if got := settled(t, leader.Valkey, "XINFO GROUPS stream"); strings.Count(got, fmt.Sprint("lag ", jobs)) != 2 {
		t.Errorf("entries were delivered: %s", got)
	}
}
