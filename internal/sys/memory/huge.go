//go:build !linux || portable

package memory

// AdviseHuge does nothing here.
func AdviseHuge(int) error { return nil }
