package acl

import "tercet.dev/tercet/internal/glob"

// Match reports whether s matches a pattern of Valkey's kind: * for any bytes, ? for one, [abc], [^a-z], and \ before
// a byte that is meant literally.
func Match(pattern, s string) bool { return glob.Match(pattern, s) }
