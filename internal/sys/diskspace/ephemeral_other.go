//go:build !linux || portable

package diskspace

// Ephemeral knows the types of file systems only on Linux.
func Ephemeral(string) (ephemeral, known bool) { return false, false }
