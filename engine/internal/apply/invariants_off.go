//go:build !invariants

package apply

import "tercet.dev/tercet/engine/internal/shard"

// Invariants turns on the checks of DESIGN.md's numbered invariants after every entry.
const Invariants = false

// CheckInvariants does nothing without the build tag "invariants".
func CheckInvariants(*shard.Shard) {}
