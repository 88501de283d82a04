// Package keys implements the Valkey commands and queries on keys, and keeps topics in sync with their keys' header rows. From feature
// level 3 it runs them through engine/kv; level2.go has the commands of the earlier levels.
//
// The same code runs on the applied keyspace, on a snapshot and on a transaction's uncommitted writes: see Access.
package keys
