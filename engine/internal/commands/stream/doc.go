// Package stream implements the Valkey stream commands and queries. It holds no state: a stream is a topic, and a pending entries list is a
// group's unacknowledged set.
//
// Each command is a row of Commands. The same function runs it alone, in a transaction and in a script, so it must take the time from
// Store.CommandTime and respect Store.ReplyBudget.
package stream
