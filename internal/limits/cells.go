package limits

// Limits on an installation of several cells.
const (
	// CellsMax bounds the cells that an installation has ever had, since their numbers are not reused.
	CellsMax = 500
	// RoutesMax bounds the topics that have ever been moved, spread or pinned.
	RoutesMax = DocumentsPerTableMax
	// RouteEpochsMax bounds the earlier routes of one topic whose idempotency keys or keyed messages have not expired.
	RouteEpochsMax = 8
)
