// Package cost tests that a request costs the recorded number of heap allocations, write system calls, Raft log
// entries and WAL syncs. It runs on Linux only. docs/testing.md describes the method.
package cost
