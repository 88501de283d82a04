package kv

import "testing"

// FuzzQualify: names and (database, key) pairs correspond one to one, so no key reaches into another database.
func FuzzQualify(f *testing.F) {
	for _, key := range []string{"", "k", qualifier, qualifier + "\x00k", qualifier + "\x01k", qualifier + "\x10k", qualifier + "\x00" + qualifier + "\x0f"} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		for db := range Databases {
			if gotDB, gotKey := Split(Qualify(db, key)); gotDB != db || gotKey != key {
				t.Errorf("key %q of database %d came back as %q of %d", key, db, gotKey, gotDB)
			}
		}
		if name := Qualify(Split(key)); name != key {
			t.Errorf("name %q came back as %q", key, name)
		}
	})
}
