// Package engine is Tercet's deterministic state machine: topics, consumer groups, leases.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// It turns committed log entries into state and results. The same entries give the same state and results on every node, after any
// crash and from any checkpoint. It has no goroutine, clock or randomness of its own, and does no I/O outside its store. Time comes
// from the entries' timestamps.
//
//	topic   a log of messages with dense offsets and rising stream IDs, stored in blocks. A block holds
//	        the messages that one entry added
//	group   a position in a topic, and the unsettled set: the delivered, unacknowledged messages
//	lease   one message of the set, held by a consumer until a deadline and identified by a receipt
//	session one node's numbered commands and their results, so that a command of
//	        unknown outcome can be retried and is applied once
//
// Apply, ApplyConfiguration and ApplyEmpty must be called from one goroutine, in log order. Everything else may be called from any
// goroutine. After a crash, Open restores the last checkpoint and the caller replays the log from there; entries that are already
// applied are skipped. An error from Apply is permanent, and the node must stop.
//
// Mutable state lives in memory and reaches the disk in checkpoints. Immutable data is written when its entry is applied. DESIGN.md
// explains why this is crash-safe, and numbers the invariants that comments cite.
package engine
