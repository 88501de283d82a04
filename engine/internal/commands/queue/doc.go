// Package queue implements the commands and queries of the queue protocol: publish, receive, settle, dead letters, settings and
// statistics. It holds no state.
//
// A command reports a client's error as a code in its result. A returned error means that the store failed, and stops the engine. A
// query changes no replicated state; queries.go has the table of kinds.
package queue
