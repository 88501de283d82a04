// Package group owns the consumer groups: their cursors, leases, retries, dead letters, consumers and limits.
//
// A group stores only its unacknowledged set, the messages delivered and not yet acknowledged, in chunks that are paged to Pebble. A
// message below the cursor that is not in the set is acknowledged or lost.
//
// Lease ends and expiries take effect lazily, which is called folding. When a replica folds, and which chunks it has in memory, must not
// show in any result, row or hash (I21). A command therefore folds its group first, and a query computes the folded view without changing
// anything.
//
// Start with Group in group.go and Lease in lease.go. DESIGN.md has the states of a lease.
package group
