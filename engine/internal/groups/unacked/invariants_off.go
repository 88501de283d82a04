//go:build !invariants

package unacked

type foldMark struct{}

func (*foldMark) set(int64) {}

// AssertFolded does nothing in this build.
func (*Set) AssertFolded() {}
