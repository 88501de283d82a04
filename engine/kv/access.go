package kv

import "tercet.dev/tercet/internal/errs"

// This file is the keyspace for callers that have no argument vector. Each method is one command: after an error other than
// errs.Internal, nothing has changed.

// do runs f as one command. The only error reply that f can cause is the limit on the work of a copy.
func (k *Keyspace) do(f func()) error {
	reply, err := k.guard(func() Value { f(); return Null })
	if reply.Type == TypeError {
		return errs.Of(errs.CopyTooLarge)
	}
	return err
}

// Stat describes a key.
type Stat struct {
	// Kind is KindNone for a missing or expired key.
	Kind   Kind
	Expiry Expiry
	// Version is Keyspace.Version as of the last change of the header. Entries of a stream do not change it.
	Version uint64
	// Lapsed is set for an expired key that has not been deleted yet. It still has its Version.
	Lapsed bool
}

// Stat looks a key up.
func (k *Keyspace) Stat(key Key) (s Stat, err error) {
	err = k.do(func() {
		o := k.openIn(key.DB, key.Name)
		s = Stat{Kind: o.kind, Expiry: o.expiry, Version: o.stored.version, Lapsed: o.kind != o.stored.kind}
	})
	return s, err
}

// Count returns the number of keys in a database and how many of them expire. Both include expired keys until they are swept.
func (k *Keyspace) Count(db int) (keys, expiring uint64, err error) {
	err = k.do(func() { keys, expiring = k.size(db), k.expiring(db) })
	return keys, expiring, err
}

// String returns the value of a string, which the caller must not change, or nil for a missing key. Another kind is errs.WrongType.
func (k *Keyspace) String(key Key) (value []byte, err error) {
	err = k.do(func() {
		switch o := k.openIn(key.DB, key.Name); o.kind {
		case KindNone:
		case KindString:
			value = k.stringOf(o)
			if value == nil {
				value = []byte{}
			}
		default:
			refuse(errs.Of(errs.WrongType))
		}
	})
	return value, err
}

// PutString replaces whatever a key holds by a string.
func (k *Keyspace) PutString(key Key, value []byte, expiry Expiry) error {
	return k.do(func() { k.assign(k.openIn(key.DB, key.Name), value, expiry) })
}

// PutStream writes the header of a stream that the caller has created.
func (k *Keyspace) PutStream(key Key, expiry Expiry) error {
	return k.do(func() {
		o := k.openIn(key.DB, key.Name)
		o.header = header{kind: KindStream, expiry: expiry}
		k.save(o)
	})
}

// SetExpiry sets or removes the expiry of a key, if it exists. An expiry that has passed deletes the key.
func (k *Keyspace) SetExpiry(key Key, expiry Expiry) error {
	return k.do(func() {
		o := k.openIn(key.DB, key.Name)
		o.expiry = expiry
		k.save(o)
		if o.existed {
			k.notifyExpiry(o)
		}
	})
}

// Delete deletes a key and reports whether it existed.
func (k *Keyspace) Delete(key Key) (existed bool, err error) {
	err = k.do(func() { existed = k.del(key) })
	return existed, err
}

// Rename gives an existing key another name, in any database, and replaces what that holds.
func (k *Keyspace) Rename(from, to Key) error {
	return k.do(func() { k.rename(k.openIn(from.DB, from.Name), k.openIn(to.DB, to.Name)) })
}

// Copy copies an existing key to another, and replaces what that holds.
func (k *Keyspace) Copy(from, to Key) error {
	return k.do(func() { k.copyKey(k.openIn(from.DB, from.Name), k.openIn(to.DB, to.Name)) })
}

// Flush empties all databases.
func (k *Keyspace) Flush() error { return k.do(k.flushAll) }

// EachKey visits the keys of a database, expired ones included. If there are more than most, it
// visits none and returns false.
func (k *Keyspace) EachKey(db int, most uint64, visit func(Key)) (listed bool, err error) {
	err = k.do(func() {
		listed = k.size(db) <= most
		if listed {
			k.scanHeaders(db, 0, func(_ uint64, name []byte, _ *header) bool {
				visit(Key{DB: db, Name: name})
				return true
			})
		}
	})
	return listed, err
}

// ScanStep is one step of SCAN.
type ScanStep struct {
	// Cursor is 0 for the first step. Count bounds the keys that are examined.
	Cursor, Count uint64
	// Match is a glob pattern and Kind the name of a kind. Either may be empty.
	Match, Kind string
}

// Scan visits keys of the selected database and returns the next cursor, which is 0 at the end, and the number of steps it took.
// Once visit has returned false, it is called only for further keys with the same cursor. name is valid during the call.
func (k *Keyspace) Scan(step ScanStep, visit func(name []byte, s Stat) bool) (next uint64, steps int, err error) {
	err = k.do(func() { next, steps = k.scanKeys(step, visit) })
	return next, steps, err
}

// RandomKey returns the key of the selected database that Seed picks, or nil.
func (k *Keyspace) RandomKey() (name []byte, err error) {
	err = k.do(func() { name = k.pickKey() })
	return name, err
}
