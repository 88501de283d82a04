// Package peer connects the nodes of a cluster. Each node has one listener, and each pair of nodes has a few long-lived connections
// that carry numbered frames.
//
// A Mesh is one node's set of connections. It dials every node in its peer table and keeps those connections up (Link), and it accepts
// the others' connections (Session). Each kind of traffic has its own connection, so that a large message never delays a small one:
//
//	Control       heartbeats, votes: small, answered at once
//	Data          log entries: large, answered after the fsync
//	Snapshot      one connection for each running transfer
//	Forward       requests that a node forwards to another (Mesh.Call), many at a time
//	Introduction  before two nodes share a cluster: one request, one answer, closed
//
// A connection is one-directional: the dialler sends requests and the acceptor responds. Two nodes therefore hold two connections per
// purpose, and a node's responses never queue behind its own requests.
//
// Every connection begins with a handshake in which both ends state their identity (name.incarnation), cluster and protocol versions.
// A mismatch is refused with a reason that both sides log. DESIGN.md has the formats and the reasoning.
package peer
