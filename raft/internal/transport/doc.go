// Package transport implements hashicorp/raft's Transport over the connections of package peer. It adds two things that only a
// transport can do: the response gate and the watermark.
//
// The response gate makes it safe for the log store to return before the fsync. A follower sends its response to an append only once
// the entries are on its disk, and the leader passes that response to Raft only once they are on its own. A commit needs a follower's
// response, so every copy that counts towards it is durable, and the fsyncs run in parallel.
//
// The Watermark records, from the same responses, the index up to which each node has this term's log on disk. A publish is
// acknowledged when every zone of the in-sync set has reached its entry. The watermark also tracks how long each node has made no
// progress, and when a majority last confirmed the leader, for reads.
//
// A Transport serves one shard. All transports of a node share one peer.Mesh.
//
// Shut down in this order: Raft.Shutdown, Transport.Close, then wait for the future that Raft.Shutdown returned. Waiting first can
// hang, because Raft's replication goroutines may be waiting for a connection.
//
// DESIGN.md has the formats, the numbered invariants and the crash-safety arguments.
package transport
