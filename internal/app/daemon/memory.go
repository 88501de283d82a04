package daemon

import (
	"tercet.dev/tercet/internal/access"
	"tercet.dev/tercet/internal/app/cell"
	"tercet.dev/tercet/internal/budget"
)

// largeMemory is the budget for large requests and replies, which both ports share.
type largeMemory struct{ pool *budget.Pool }

// newLargeMemory takes an eighth of --memory. A request is copied about three times on its way.
func newLargeMemory(memory int64) largeMemory { return largeMemory{budget.New(max(memory/8, 16<<20))} }

// LargeMemory implements budget.Owner.
func (m largeMemory) LargeMemory() *budget.Pool { return m.pool }

// httpBackend is the backend of the HTTP port.
type httpBackend struct {
	*cell.Router
	largeMemory
	access.Store
}
