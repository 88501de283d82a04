package push

// changeTime returns the ChangedAt of a subscription that replaces old, which may be nil. It is the cluster's date, but after that of old,
// because cells tell revisions apart by it.
func (d *Dispatcher) changeTime(old *Subscription) int64 {
	now := d.backend.WallTime()
	if old == nil {
		return now.UnixMilli()
	}
	return max(now.UnixMilli(), old.ChangedAt+1)
}
