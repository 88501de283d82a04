package engine

import "tercet.dev/tercet/engine/internal/proto"

// LoadResult implements Engine.LoadResult.
func (ts *topicState) LoadResult(r *proto.Result) error {
	ts.DBMu.RLock()
	defer ts.DBMu.RUnlock()
	if len(r.Deliveries) > 0 {
		if err := ts.loadAll(r.Deliveries); err != nil {
			return err
		}
	}
	if r.Stream == nil {
		return nil
	}
	if err := ts.loadEntries(proto.ResultEntries(r.Stream)); err != nil {
		return err
	}
	proto.DropGone(r.Stream)
	return nil
}
