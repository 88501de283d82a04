package limits

// Limits on an installation of several cells.
const (
	// CellsMax bounds the cells that an installation has ever had, since their numbers are not reused.
	CellsMax = 500
	// RoutesMax bounds the topics that have been moved, spread or pinned, and not deleted.
	RoutesMax = DocumentsPerTableMax
	// RouteBytesMax bounds a route, which holds the settings of its topic and of all its groups.
	RouteBytesMax = 2 << 20
	// RouteEpochsMax bounds the earlier routes of one topic whose idempotency keys or keyed messages have not expired.
	RouteEpochsMax = 8
)
