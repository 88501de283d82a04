// Package replica is one node's member of one Raft group: its part of the write-ahead log, its engine, the hashicorp/raft
// instance between them, and the leader's service. The process around it (package raft) owns what groups would share: the
// data directory, the WAL, the connections, membership and the routing of requests.
//
// The lifecycle of a replica is [Open], [Replica.Bootstrap] if it starts a cluster, [Replica.Start], [Replica.Tick] every few
// milliseconds, [Replica.Stop] and [Replica.Close]. R1, R2 and so on are the invariants of raft/DESIGN.md.
package replica
