package engine

import (
	"math"

	"tercet.dev/tercet/engine/internal/store"
)

// keptAgain returns the expiry index tick, one hour after upto, at which the parts of a large dead letter are checked again.
func keptAgain(upto int64) uint64 { return uint64(min(upto+3600*1000/store.ExpiryUnit, math.MaxInt64)) }
