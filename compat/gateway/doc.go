// Package gateway serves the queue protocol with the streams of a Valkey, Redis or ElastiCache server as the store.
// There is no Tercet cluster behind it: a Gateway is a server.Backend whose state is upstream alone, so that any
// number of gateway processes can run side by side.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// Durability is only what the upstream provides. Probe determines the level, and each publish response reports it.
package gateway
