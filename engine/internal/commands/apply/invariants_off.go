//go:build !invariants

package apply

import "tercet.dev/tercet/engine/internal/shard"

// Invariants is false without the build tag "invariants": the invariants of DESIGN.md are not checked.
const Invariants = false

// CheckInvariants does nothing without the build tag "invariants".
func CheckInvariants(*shard.Shard) {}
