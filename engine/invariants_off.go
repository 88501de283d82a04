//go:build !invariants

package engine

import "tercet.dev/tercet/engine/internal/shard"

import "tercet.dev/tercet/engine/internal/shard"

import "tercet.dev/tercet/engine/internal/shard"

import "tercet.dev/tercet/engine/internal/shard"

// invariants turns on the checks of DESIGN.md's numbered invariants after every entry.
const invariants = false

func checkInvariants(*shard.Shard) {}
