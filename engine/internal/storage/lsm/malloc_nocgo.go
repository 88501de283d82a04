//go:build !cgo

package lsm

const usesMalloc = false
