//go:build !pauses

package pause

// Point marks a place at which a test may delay the goroutine.
func Point(string) {}

// BeginBurst says that a rare event has begun, such as a change of leader. Many points then pause until it ends.
func BeginBurst() {}

// EndBurst resumes them, so that work from before the event races with the first work after it.
func EndBurst() {}
