package testenv

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

const (
	// The pause between two checks of a condition grows from pauseMin to pauseMax.
	pauseMin, pauseMax = time.Millisecond, 15 * time.Millisecond
	// stepMax is how much of the time between two checks counts. A machine that stalled for longer
	// gave nobody the time to make progress.
	stepMax = 3 * time.Second
	// Timeout keeps a broken test from hanging. It asserts nothing about speed.
	Timeout = 2 * time.Minute
)

// Poll calls check until it returns nil or the timeout has passed, and returns its last error.
func Poll(timeout time.Duration, check func() error) error {
	for last, waited := time.Now(), time.Duration(0); ; time.Sleep(min(max(waited/16, pauseMin), pauseMax)) {
		err := check()
		if err == nil {
			return nil
		}
		waited += min(time.Since(last), stepMax)
		last = time.Now()
		if waited > timeout {
			return fmt.Errorf("not within %v: %w", waited.Round(time.Millisecond), err)
		}
	}
}

// Until polls until check returns nil, and fails the test after Timeout.
func Until(tb testing.TB, what string, check func() error) {
	tb.Helper()
	if err := Poll(Timeout, check); err != nil {
		tb.Fatalf("waiting for %s: %v", what, err)
	}
}

var errFalse = errors.New("the condition is false")

// Eventually is Until for a condition.
func Eventually(tb testing.TB, what string, holds func() bool) {
	tb.Helper()
	Until(tb, what, func() error {
		if !holds() {
			return errFalse
		}
		return nil
	})
}
