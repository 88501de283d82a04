// Package topic owns the topics' logs: it writes, finds and counts blocks, caches headers and payloads, and records removed messages. It
// knows nothing of consumer groups.
//
// Offsets have no gaps (invariant I4 in DESIGN.md), and the IDs of live messages rise with them (I15). Lookups are bounded by the state in
// memory, so rows that later entries wrote before a crash stay invisible (I6). Replicas delete expired blocks at different times, so no
// result may depend on whether a dead block is still stored.
package topic
