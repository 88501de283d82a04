// Package keyspace owns the state of the Valkey keys: the rows of engine/kv behind their write buffer, key expiry, WATCH versions, and
// the in-memory strings of feature levels below 3. Package keys has the commands.
//
// Only a checkpoint writes keyspace rows to Pebble, so replay starts from the rows as of its index. From level 3, every topic has a
// header row with the same expiry (I22).
package keyspace
