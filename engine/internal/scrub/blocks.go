package scrub

import (
	"context"
	"errors"

	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// Blocks that hold only overwritten values are checked too. No query reads them, but a compaction may,
// and it would fail for ever unless the scrub confirms the damage.

// checkTable verifies the checksums of all blocks of a table.
func checkTable(file objstorage.Readable, o sstable.ReaderOptions) (err error) {
	ctx := context.Background()
	r, err := sstable.NewReader(ctx, file, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	if err := r.ValidateBlockChecksums(); err != nil || !r.Attributes.Has(sstable.AttributeValueBlocks) {
		return err
	}
	layout, err := r.Layout()
	if err != nil {
		return err
	}
	for _, h := range layout.ValueBlock { // Pebble's validation leaves them out
		values, err := r.ReadValueBlockExternal(ctx, h)
		if err != nil {
			return err
		}
		values.Release()
	}
	return nil
}
