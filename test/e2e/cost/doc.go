// Package cost tests that a request costs the recorded number of heap allocations, write system calls and Raft
// log entries. It runs on Linux only. test/DESIGN.md describes the method.
package cost
