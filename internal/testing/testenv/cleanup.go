package testenv

import "testing"

// Cleanup is tb.Cleanup for a function that refers to much memory, such as a node's. Package testing keeps the cleanup
// functions of a parallel test until all parallel tests have ended, and with them everything that they refer to.
func Cleanup(tb testing.TB, f func()) {
	tb.Cleanup(func() {
		f()
		f = nil
	})
}
