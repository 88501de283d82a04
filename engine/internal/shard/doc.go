// Package shard assembles the state packages into one Shard, and has the operations that span several of them: loading a checkpoint,
// beginning and writing an entry, raising the feature level, and creating, purging and deleting topics.
//
// The packages below it own state, and those above it are functions of that state. The order of Shard.Parts is part of the state hash.
package shard
