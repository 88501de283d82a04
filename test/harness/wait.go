package harness

import (
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
)

// Until polls cond until it returns nil and fails the test when it has not within the deadline, with the last
// error. The deadline is a bound against hanging, not an expectation; it is stretched on slow builds.
func Until(tb testing.TB, deadline time.Duration, what string, cond func() error) {
	tb.Helper()
	if err := Poll(Patience(deadline), cond); err != nil {
		tb.Fatalf("waiting for %s: %v", what, err)
	}
}

// Poll is testenv.Poll.
func Poll(deadline time.Duration, cond func() error) error { return testenv.Poll(deadline, cond) }
