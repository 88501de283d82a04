// Package block defines the header of a block, the messages that one log entry adds to one topic, and its encoding.
//
// A header has everything that delivery depends on (IDs, expiries, deployments, keys, sizes), so applying a receive reads no payload. It
// is the same on all replicas and never changes once its entry is applied, apart from the payload's location, which is local. A
// reference block has no payload: it points to delayed messages that have become due.
package block
