// Package waiter decides when a long poll may wait and when it must be woken. The waiting requests themselves are held by package raft.
//
// Every function needs the exclusive lock that Apply takes, and ReportDeliverable runs at the end of each entry, so no wake-up is
// lost. Which groups have waiters is local to a node, and no replicated state depends on it.
package waiter
