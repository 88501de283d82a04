// Package backlog finds and counts the messages that a consumer group has not received yet, and moves cursors past those that need no
// delivery.
//
// It holds no state: it combines a topic's log with the cursors of a group and of its deployments. Scans for the next message are
// bounded, and the counts for statistics are estimates beyond a bounded number of blocks.
package backlog
