// Package scrub checks a store's files against their checksums and repairs damaged payload files. raft/internal/repair schedules it, and has the
// design note.
package scrub
