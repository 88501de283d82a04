//go:build cgo

package lsm

// usesMalloc says that Pebble keeps its block cache and memtables outside the Go heap.
const usesMalloc = true
