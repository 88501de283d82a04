package checkpoint

import (
	"context"
	"math/bits"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// compactCopies frees the disk space of the dead-letter copies that a checkpoint has deleted in bulk. Pebble compacts only where
// writes arrive, and none may arrive while the disk is full. CheckpointMu and DBMu are held.
func compactCopies(st *store.Store, deleted []copyWord) error {
	for len(deleted) > 0 {
		t, first, last, n := deleted[0].topic, deleted[0].word, deleted[0].word, 0
		for ; len(deleted) > 0 && deleted[0].topic == t; deleted = deleted[1:] {
			first, last = min(first, deleted[0].word), max(last, deleted[0].word)
			n += bits.OnesCount64(deleted[0].mask)
		}
		if uint64(2*n) < (last-first)<<topic.WordShift { // most copies in the range may be live
			continue
		}
		from, to := st.Key(store.RowKept, t.Inc, first<<topic.WordShift), st.Key(store.RowKept, t.Inc, (last+1)<<topic.WordShift)
		size, err := st.DB.EstimateDiskUsage(from, to)
		if err == nil && size >= uint64(st.Config.PackBytes)/16 {
			err = st.DB.Compact(context.Background(), from, to, false)
		}
		if err != nil {
			return st.CompactionError(err)
		}
	}
	return nil
}
