package checkpoint

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"math"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// A donor whose database is damaged gets a temporary index of its payloads, made of the rows in its
// readable tables and the headers in its packs. A key is a row's key and sequence number, and the
// value is the row. What a pack's header gives has the number fromPack, and only a location.
const fromPack = math.MaxUint64 - 1

// reindex builds a donor's index in the directory dir.
func (g *gathering) reindex(d *donor, dir string) (err error) {
	fs := d.st.Config.FS
	d.index, d.indexDir = sideStore(d.st.Config), dir
	if d.index.DB, err = d.index.OpenDB(dir, store.ReadWrite); err != nil {
		return err
	}
	batch, packs := d.index.DB.NewBatch(), d.st.NewPacks(d.dir)
	defer func() { _ = batch.Close() }()
	defer packs.Close()
	add := func(key []byte, sequence uint64, value []byte) {
		_ = batch.Set(binary.BigEndian.AppendUint64(bytes.Clone(key), sequence), value, nil) // in memory
	}
	names, _ := fs.List(d.dir) // a directory that cannot be listed has nothing to offer
	for _, name := range names {
		if number, ok := pack.Number(name); ok {
			_ = packs.Walk(number, func(topic, base uint64, at pack.Location) error { // it fails only if this does
				add(d.st.Key(store.RowBlock, topic, base), fromPack, at.Append(nil))
				return nil
			})
		} else if strings.HasSuffix(name, ".sst") {
			d.readTable(name, add)
		}
		_, err := g.sender.ask(nil, 0, 0)
		if err = cmp.Or(err, d.index.Err(), integrity.CheckRoom(int64(batch.Len()), g.sources.Room())); err != nil {
			return err
		}
		if err := batch.Commit(pebble.NoSync); err != nil {
			return err
		}
		batch.Reset()
	}
	return nil
}

// readTable visits the rows of parts and blocks in a table, from both ends up to any damage.
func (d *donor) readTable(name string, visit func(key []byte, sequence uint64, row []byte)) {
	defer d.st.RecoverCorruption(new(error))
	fs, options := d.st.Config.FS, store.ReaderOptions(d.st)
	f, err := fs.Open(fs.PathJoin(d.dir, name))
	if err != nil {
		return
	}
	readable, err := sstable.NewSimpleReadable(f)
	var r *sstable.Reader
	if err == nil {
		r, err = sstable.NewReader(context.Background(), readable, options)
	}
	if err != nil {
		_ = f.Close() // read only
		return
	}
	defer func() { _ = r.Close() }()
	from, to := d.st.Key(store.RowPart), d.st.KeyEnd(store.RowBlock)
	// A value in a blob file is replaced by a description, which matches no header.
	it, err := r.NewIter(sstable.NoTransforms, from, to, sstable.DebugHandlesBlobContext)
	if err != nil {
		return
	}
	defer func() { _ = it.Close() }()
	kv, step := it.SeekGE(from, 0), it.Next
	for range 2 {
		for ; kv != nil; kv = step() {
			if row, _, err := kv.Value(nil); err == nil {
				visit(kv.K.UserKey, uint64(kv.SeqNum()), row)
			}
		}
		if it.Error() != nil {
			kv, step = it.SeekLT(to, 0), it.Prev
		}
	}
}

// findInIndex is donor.find for a donor with an index.
func (d *donor) findInIndex(it *item) (at pack.Location, err error) {
	end := binary.BigEndian.AppendUint64(bytes.Clone(it.key), math.MaxUint64)
	c := d.index.Cursor(it.key, end)
	defer c.Close(&err)
	switch {
	case !c.SeekLT(end):
		return at, nil
	case binary.BigEndian.Uint64(c.Key()[len(it.key):]) == fromPack:
		return locationAfter(nil, c.Value()), nil
	}
	return locationAfter(it.header, c.Value()), nil
}
