// Package delay owns the delayed messages.
//
// A log entry's delayed messages are stored ("staged") in Pebble: their records by topic and Raft index (store.RowStaged), their metadata
// (RowStagedIndex), and one index row per due time (RowDue). A replicated cursor over the due-time index records which messages have become
// deliverable ("matured"). Before its commands are applied, each log entry makes a bounded number of due messages deliverable, in order of
// due time, topic and Raft index. The topic gets a block that refers to them, and rows that map their IDs to offsets (RowDelayedOffsets); payloads
// are not read or copied.
//
// Rescheduled messages are tracked in memory and checkpointed. A checkpoint removes from the rows any message that was cancelled, or
// that became deliverable before its original due time.
//
// A message with a debounce key cancels the newest delayed one with that key, unless it is due. The key is stored in the message's own rows.
package delay
