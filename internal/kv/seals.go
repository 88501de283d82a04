package kv

import "tercet.dev/tercet/internal/errs"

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
