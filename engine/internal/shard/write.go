package shard

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// WriteEntry writes the blocks, delayed messages and upload parts of the entry, and adds the blocks to the cache of recent entries.
func (sh *Shard) WriteEntry(entry []byte) error {
	if sh.BeforeStore != nil {
		if err := sh.BeforeStore(); err != nil {
			return err
		}
	}
	if sh.Dedup.NewKeys.Len() >= sh.Dedup.NewKeysMax {
		if err := sh.Dedup.SpillKeys(); err != nil {
			return err
		}
	}
	if len(sh.Topics.Open) == 0 && len(sh.Delays.Staging) == 0 && len(sh.Uploads.NewParts) == 0 && len(sh.Uploads.NewLarge) == 0 {
		return nil
	}
	size := 128 * len(sh.Uploads.NewParts)
	for _, t := range sh.Delays.Staging {
		for i := range t.Staged {
			size += int(t.Staged[i].Size) + 128
		}
	}
	for _, t := range sh.Topics.Open {
		size += 512 + len(t.Open.Retention)*4
	}
	batch := sh.DB.NewBatchWithSize(size)
	defer func() { _ = batch.Close() }()
	blocks, err := sh.Topics.PutBlocks(batch, entry)
	if err != nil {
		return err
	}
	for _, t := range sh.Delays.Staging {
		sh.Delays.PutStaged(batch, t, entry)
		t.Staged = t.Staged[:0]
	}
	if err := sh.Uploads.PutParts(batch); err != nil {
		return err
	}
	sh.Delays.Staging, sh.Uploads.NewLarge = sh.Delays.Staging[:0], sh.Uploads.NewLarge[:0]
	clear(sh.Uploads.NewParts) // they reference the entry's buffer
	sh.Uploads.NewParts = sh.Uploads.NewParts[:0]
	if err := batch.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("writing blocks: %w", err)
	}
	sh.Topics.CloseBlocks(entry, blocks)
	return nil
}
