// Package ledger records which offsets a consumer group has received, so that messages that expire undelivered can be counted as lost
// (invariant I23 in DESIGN.md).
//
// A ledger has a bounded size. When it merges ranges, a loss may be counted late, but never twice or too early.
package ledger
