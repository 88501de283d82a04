package e2e

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

func TestKeyExpiresWhileAllNodesAreDown(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	do := func(args ...string) resptest.Reply {
		t.Helper()
		r, err := resptest.Dial(t, c.Leader().Valkey).Do(args...)
		if err != nil || r.Kind == '-' {
			t.Fatalf("%v: %+v, %v", args, r, err)
		}
		return r
	}
	deadline := time.Now().Add(6 * time.Second)
	do("SET", "otp", "1", "PXAT", fmt.Sprint(deadline.UnixMilli()))
	do("SET", "session", "1", "EX", "3600")
	for _, n := range c.Nodes {
		n.Kill()
	}
	<-time.After(time.Until(deadline)) // the outage is the experiment
	for _, n := range c.Nodes {
		n.Start()
	}
	for _, n := range c.Nodes {
		n.WaitReady()
	}
	if otp, session := do("GET", "otp"), do("GET", "session"); !otp.Null || session.Null {
		t.Errorf("otp: %+v; session: %+v", otp, session)
	}
}
