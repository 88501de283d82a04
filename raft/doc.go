// Package raft makes one replicated queue out of three nodes. A Node owns a process's share of the cluster: the write-ahead log, the
// engine's store, the connections to the other nodes, and the hashicorp/raft instance. It has two main operations, which work on every
// node:
//
//   - [Node.Propose] applies a command exactly once and returns its result when the requested durability is reached.
//   - [Node.Query] reads the applied state linearizably.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// DESIGN.md describes the flow of a publish and lists the invariants that comments cite as R1, R2 and so on.
//
// The hashicorp/raft library is imported everywhere as hraft.
package raft
