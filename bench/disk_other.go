//go:build !linux || portable

package bench

// disksBelow returns nil, because this platform has no /sys.
func disksBelow(string) []Disk { return nil }
