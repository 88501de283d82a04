// Package pause widens race windows in tests. Most are microseconds wide, so an injected fault rarely meets one.
//
// Call Point where work passes between goroutines or nodes. In a binary with the build tag "pauses" it sometimes
// sleeps, as a goroutine may on a busy machine. Without the tag it compiles to nothing.
package pause

// SeedVariable is the environment variable whose text seeds the pauses. There are none while it is empty.
const SeedVariable = "TERCET_TEST_PAUSES"
