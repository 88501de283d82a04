// Package harness runs real tercet processes for tests. It builds the binary once, starts clusters on free loopback ports,
// injects faults (kill, stop, pause, wipe, full disk, power loss) and waits for conditions.
//
// Tests do not sleep to synchronize: [Until] polls a condition and reports its last error if the deadline passes.
//
// Each child is killed when its test ends, or by the kernel if the test binary dies. A failed test prints the end of each
// node's log.
//
// The package uses only the documented interfaces of a node: flags, signals and HTTP.
package harness
