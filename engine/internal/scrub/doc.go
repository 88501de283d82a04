// Package scrub checks a store's files against their checksums and repairs damaged packs. raft/internal/repair schedules it, and has the
// design note.
package scrub
