// Package idempotency owns the idempotency keys of published messages.
//
// New keys stay in memory until the next checkpoint, which writes them in rows of many keys each (store.RowKey). DESIGN.md has the measured
// cost of one row per key. Rows are grouped in buckets by retention class and expiry, and a bucket is deleted as a whole. An in-memory
// Bloom filter per bucket avoids most reads for absent keys. Every filter hit is verified against the row, so the filters, which are
// rebuilt at each start, cannot affect results.
package idempotency
