// Package acl decides which Valkey user may run which command on which keys and channels.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
//
// A User is made of rules in Valkey's words (`on >password ~orders:* +@stream -xtrim`). Users do not change: Set makes a
// changed copy, so that a connection can hold one without a lock. A Store holds the users by name.
package acl
