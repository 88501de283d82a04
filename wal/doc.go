// Package wal is Tercet's write-ahead log: one stream per node for all shards, with group commit.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// Its terms are:
//
//   - The log is a stream of records.
//   - A shard is one Raft group's entries in that stream, plus a few stable values such as its term and vote.
//   - A batch is the unit of one write and one sync.
//   - A segment is a fixed-size file of batches. It is preallocated before use, and recycled afterwards.
//   - An LSN is a position in the stream. Everything before Written has been appended, and everything before Durable is on disk.
//
// Appending never blocks on the disk. A caller that needs durability waits for the LSN that the append returned. A batch is written only
// after the previous one is synced, which lets recovery tell corruption from a torn write: unreadable data that is followed by a valid
// batch must have been synced, so it is corrupt.
//
// DESIGN.md has the format, the invariants by number, and the rules of recovery.
package wal
