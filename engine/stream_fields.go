package engine

import "tercet.dev/tercet/engine/internal/proto"

// loadEntries loads the entries' fields, and marks entries that were removed meanwhile as Deleted.
// DBMu must be held.
func (ts *topicState) loadEntries(list []*proto.StreamEntry) error {
	ds, todo := proto.EntryDeliveries(list)
	if len(ds) == 0 {
		return nil
	}
	err := ts.loadAll(ds)
	return proto.LoadedEntries(ds, todo, err)
}

// loadEntriesLocked is loadEntries inside Apply.
func (ts *topicState) loadEntriesLocked(list []*proto.StreamEntry) error {
	ds, todo := proto.EntryDeliveries(list)
	if len(ds) == 0 {
		return nil
	}
	cold, err := ts.loadRecent(ds)
	if err == nil && cold {
		err = ts.loadStored(ds)
	}
	return proto.LoadedEntries(ds, todo, err)
}
