// Package cellhttp has what the HTTP server, the cell layer and Tercet's own clients share about
// requests to an installation of several cells.
package cellhttp

import (
	"crypto/rand"
	"strings"
)

const (
	// HeaderPending lists the cells in which a successful change is not in force yet.
	HeaderPending = "Tercet-Pending-Cells"
	// HeaderPendingNodes lists the nodes that have not confirmed a revocation. With several cells a node is
	// CELL/NAME, and CELL/* stands for those of a cell that did not respond.
	HeaderPendingNodes = "Tercet-Pending-Nodes"
	// HeaderUnavailable lists the cells that a response leaves out.
	HeaderUnavailable = "Tercet-Unavailable-Cells"
	// HeaderFirstAttempt says that no earlier request can have stored the generated keys of a publish.
	// A proxy that repeats a request must remove it, or a spread topic can store the messages twice.
	HeaderFirstAttempt = "Tercet-First-Attempt"

	generatedPrefix = "tercet-generated-"
)

// GenerateKey returns a random idempotency key. The mark is part of the key, so that it survives
// deferral in another region and a user's retry with the same key.
func GenerateKey() string { return generatedPrefix + rand.Text() }

// Generated reports whether an idempotency key begins with one from GenerateKey.
func Generated(key string) bool { return strings.HasPrefix(key, generatedPrefix) }
