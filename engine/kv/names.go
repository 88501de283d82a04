package kv

// Databases is the number of databases.
const Databases = 16

// qualifier, followed by a database's number, begins the qualified name of a key.
const qualifier = "\x00tercet\x00"

// Qualify returns the name under which the engine knows a key of a database. A key of database 0 is its own name, so that it is
// also a topic, unless that would read as a qualified name.
func Qualify[K ~string | ~[]byte](db int, key K) string {
	name := string(key)
	if db == 0 && !Qualified(name) {
		return name
	}
	return qualifier + string(rune(db)) + name
}

// Split is the inverse of Qualify.
func Split[K ~string | ~[]byte](name K) (db int, key K) {
	if !Qualified(name) {
		return 0, name
	}
	return int(name[len(qualifier)]), name[len(qualifier)+1:]
}

// Qualified reports whether a name differs from its key. Such a name is not a topic of the HTTP protocol.
func Qualified[K ~string | ~[]byte](name K) bool {
	for len(name) > len(qualifier) && string(name[:len(qualifier)]) == qualifier {
		if db := name[len(qualifier)]; db != 0 {
			return db < Databases
		}
		name = name[len(qualifier)+1:]
	}
	return false
}
