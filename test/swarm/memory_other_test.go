//go:build !linux || portable

package swarm

func canLimitMemory() bool { return false }

func (*world) limitMemory(string) []string { return nil }
