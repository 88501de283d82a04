// Package checkpoint makes the state durable and frees disk space. It writes checkpoints, opens the store from the last one, exports and
// installs snapshots, and computes the state hashes.
//
// A checkpoint is one atomic batch with all changed mutable state and the applied index. Only a checkpoint deletes rows, and only those
// that have expired or were removed as of its own timestamp (invariant I13 in DESIGN.md). A payload file (pack) is deleted only once a
// durable checkpoint no longer lists it (I17).
package checkpoint
