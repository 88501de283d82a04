package kv

import (
	"testing"

	"tercet.dev/tercet/internal/errs"
)

type sealedName string

func (s sealedName) Sealed(name []byte) bool { return string(name) == string(s) }
func (sealedName) AnySealed() bool           { return true }

func TestSetEachSkipsSealedKeys(t *testing.T) {
	m := newMemory(t)
	m.Seals = sealedName("t")
	m.want("seteach t 0 a 1 t 2 b 3 a 4", "[0 2]")
	m.want("seteach a 5 b", "ERR wrong number of arguments for 'seteach' command")
	if _, err := m.try("mset", "a", "6", "t", "7"); errs.CodeOf(err) != errs.Moved {
		t.Errorf("MSET of a sealed key: %v", err)
	}
	m.want("mget a b t", "[4 3 null]")
	m.DB = 1
	m.want("seteach t 8", "[]")
	m.want("get t", "8")
}
