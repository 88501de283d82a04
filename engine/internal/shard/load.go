package shard

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/storage/store"
)

func (sh *Shard) names() store.Names {
	names := store.Names{}
	for name := range sh.Topics.ByName {
		names.Add(name)
	}
	for _, g := range sh.Groups.All {
		if g != nil {
			names.Add(g.Name)
		}
	}
	return names
}

func (sh *Shard) loadTopics() error {
	for _, load := range []func() error{sh.Topics.Load, sh.Groups.Load, sh.Topics.LoadCopies, sh.Topics.LoadFloors, sh.Groups.LoadTables} {
		if err := load(); err != nil {
			return err
		}
	}
	if sh.Store.Window == nil {
		group.SampleDeadLetters(sh.Topics)
	}
	return nil
}

// LoadWindow replaces the topics of a received snapshot, after Load, by those of another window.
func (sh *Shard) LoadWindow(w store.Window) (err error) {
	if w == *sh.Store.Window {
		return nil
	}
	defer sh.Store.RecoverCorruption(&err)
	defer sh.Store.RecoverPageFault(&err)
	sh.Store.Window = &w
	sh.Store.ResetSpill()
	sh.Topics.Reset()
	sh.Groups.Reset()
	sh.Delays.Reset()
	if err := sh.loadTopics(); err != nil {
		return err
	}
	return sh.Delays.Load(sh.Store.Scan)
}

// checkDocuments is a store.ScanFunc that forgets each document once it is loaded.
func (sh *Shard) checkDocuments(kind byte, load func(key, row []byte) error) error {
	return sh.Store.Scan(kind, func(key, row []byte) error {
		defer sh.Documents.Reset()
		return load(key, row)
	})
}
