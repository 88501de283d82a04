// Package session owns the client sessions. A node numbers its commands within a session, and the session
// records their results, so that a command proposed again after an election is applied only once.
//
// A result is kept, without payloads, until the node reports that it no longer awaits that number. The window of outstanding numbers is
// bounded (I10).
package session
