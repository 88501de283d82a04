// Package backup takes consistent backups of a running cluster and restores them.
//
// A backup is the files of a raft.Backup, cut into chunks that are stored under their SHA-256, so a destination holds each
// chunk once however many backups share it:
//
//	backups/ID.json  a manifest: the checkpoint's position, and the files as lists of chunks
//	chunks/SHA256    a chunk of up to 4 MiB
//	sets/ID.json     with cells: a Set, which lists one backup of each cell
//
// In an encrypted backup each chunk is an age file with a checksum, stored under a keyed hash (encrypt.go).
//
// The manifest is written last and atomically. Until then a backup does not exist, and the chunks of an interrupted one
// only shorten the next attempt.
package backup
