// Package delay owns the delayed messages.
//
// An entry's delayed messages are staged in Pebble: their records by topic and Raft index (Q rows), a summary (Z), and one row per due
// time (D). A replicated cursor over D records which have matured, that is, become deliverable. Before its commands are applied, each
// entry matures a bounded number of due messages in (due, topic, Raft index) order. They get a reference block in the topic's log and
// rows that map their IDs to offsets (R); payloads are not read or copied. Rescheduled messages are tracked in memory and checkpointed.
// The next checkpoint removes from the rows any message that was cancelled, or that matured before its original due time.
package delay
