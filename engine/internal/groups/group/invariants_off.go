//go:build !invariants

package group

type foldMark struct{}

func (*foldMark) set(int64) {}

func (*Group) assertFolded() {}

func (*Group) assertClean() {}
