// Package acl decides which Valkey user may run which command on which keys and channels.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// A User is built from rules in Valkey's ACL syntax (`on >password ~orders:* +@stream -xtrim`). It is immutable: Set returns a copy, so a
// connection can hold one without a lock. A Store holds the users by name.
package acl
