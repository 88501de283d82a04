// Package logstore adapts one shard of the write-ahead log (package wal) to hashicorp/raft's log store and stable store.
//
// A Store implements hraft.LogStore, hraft.MonotonicLogStore and hraft.StableStore. It differs from a plain adapter in when data
// becomes durable:
//
//   - StoreLogs returns before the fsync, unless no follower's response would hold back the commit: for configuration entries, and
//     when the latest configuration has one voter.
//   - Position returns the WAL position that must be durable for an index to be, and Durable the highest durable index. The
//     transport's response gate and the watermark rely on them.
//   - A vote is one record, so that a crash cannot pair a new term with an old candidate.
//   - The commit index is written with the log (StageCommit) and replayed at start (ReplayCommitted), because the library's own
//     mechanism for that loses the member list.
//
// DESIGN.md has the safety argument and the rejected alternatives.
package logstore
