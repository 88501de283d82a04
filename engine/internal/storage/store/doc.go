// Package store owns what the other state packages share: the Pebble database and its key layout, the payload files, the generation directories,
// the locks, and the replicated state that belongs to no topic.
//
// The lock order is CheckpointMu, DBMu, Mu. Mu guards the state of all packages: an entry is applied with it held exclusively, and most
// queries take it for reading. Unless its comment says otherwise, a method that reads or changes that state expects its caller to hold Mu.
//
// Pebble runs without its own WAL, so only a checkpoint makes rows durable. A failed read or write of the store stops the engine for
// good: see Store.Fail.
package store
