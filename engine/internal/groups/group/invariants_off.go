//go:build !invariants

package group

func (*Group) assertClean() {}
