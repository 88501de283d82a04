package kv

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/errs"
)

// Seals tells which keys of database 0 name topics that have been moved or spread to other cells. Write commands on such a key, and a
// flush of its database, fail with errs.Moved and change nothing.
type Seals interface {
	// Sealed reports whether a name is sealed. The key need not exist.
	Sealed(name []byte) bool
	// AnySealed reports whether a sealed key exists.
	AnySealed() bool
}

// CheckSeal returns errs.Moved if the key is sealed. Run checks its command's keys; the callers of the other methods check theirs.
func (k *Keyspace) CheckSeal(key Key) error {
	if k.Seals != nil && key.DB == 0 && k.Seals.Sealed(key.Name) {
		return errs.Of(errs.Moved)
	}
	return nil
}

// checkSeals checks all keys of a write command before it changes any.
func (k *Keyspace) checkSeals(cmd *Command, args [][]byte) (err error) {
	cmd.EachKey(args, func(i int, _ string) {
		if err == nil {
			err = k.CheckSeal(Key{k.DB, args[i]})
		}
	})
	return err
}

// SetEach names the command into which pipelined SETs are merged. It is MSET, except that it skips
// sealed keys and replies with an array of their positions among the keys. It lists a protected key too, as
// the complement of its position. It is not in Commands, so
// clients and scripts cannot call it.
const SetEach = "seteach"

var setEach = Command{
	Name: SetEach, Run: cmdSetEach, Level: feature.Level5, Arity: -3, First: 1, Last: -1, Step: 2, Flags: "write denyoom",
}

func cmdSetEach(k *Keyspace, args [][]byte) Value {
	if len(args)%2 == 0 {
		failArity(args)
	}
	var skipped []Value
	for i := 1; i < len(args); i += 2 {
		if k.CheckSeal(Key{k.DB, args[i]}) != nil {
			skipped = append(skipped, Int(i/2))
			continue
		}
		if o := k.open(args[i]); k.protected(o) {
			skipped = append(skipped, Int(^(i / 2)))
		} else {
			k.assign(o, args[i+1], Expiry{})
		}
		k.closeObjects()
	}
	return Array(skipped)
}
