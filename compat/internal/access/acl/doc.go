// Package acl decides which Valkey user may run which command on which keys and channels.
//
// A User is built from rules in Valkey's ACL syntax (`on >password ~orders:* +@stream -xtrim`). It is immutable: Set returns a copy, so a
// connection can hold one without a lock. A Store holds the users by name.
package acl
