package acl

import "tercet.dev/tercet/internal/input/glob"

// Match reports whether s matches a Valkey glob pattern: * for any bytes, ? for one byte, [abc], [^a-z], and \ to escape the next byte.
func Match(pattern, s string) bool { return glob.Match(pattern, s) }
