//go:build pauses

package pause

import "os"

var process = schedule{seed: os.Getenv(SeedVariable)}

// Point marks a place at which a test may delay the goroutine.
func Point(name string) { process.point(name) }

// BeginBurst says that a rare event has begun, such as a change of leader. Many points then pause until it ends.
func BeginBurst() { process.beginBurst() }

// EndBurst resumes them, so that work from before the event races with the first work after it.
func EndBurst() { process.endBurst() }
