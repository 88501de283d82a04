package checkpoint

import (
	"bytes"
	"errors"
	"io/fs"
	"math"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// donor is a generation on this node whose packs a snapshot may reuse. Unless it is the open store of an
// intact node, each payload is checked before use, and an error only means that the payload is not found.
type donor struct {
	// st has no database if that does not open.
	st  *store.Store
	dir string
	// through is the last log entry whose payloads may be used.
	through uint64
	// listed has the packs of the open store, and is nil for any other.
	listed map[uint64]pack.File
	links  map[uint64]*link
	// index replaces the database once a read of that has failed: see reindex. Each further failure could
	// take seconds, because Pebble searches the damaged block for a flipped bit.
	index    *store.Store
	indexDir string
}

// link is a donor's pack in the new generation.
type link struct {
	pack.File
	// present is the size of the linked file, and 0 if there is none.
	present uint64
	// live estimates the bytes of the file that the snapshot needs.
	live int64
	// trusted is set if its payloads are reused without being read.
	trusted bool
	// err is why a file that may exist is not linked.
	err error
}

// openDonors returns the open generation, and all those in dirs. The caller holds CheckpointMu.
func openDonors(sh *shard.Shard, dirs []string) []*donor {
	config := sh.Store.Config
	own := &donor{st: sh.Store, dir: config.FS.PathJoin(config.Dir, store.GenerationName(sh.Store.Gen)),
		through: sh.Store.DurableMeta().Index, listed: make(map[uint64]pack.File), links: make(map[uint64]*link)}
	for _, f := range sh.Store.Packs.Durable() {
		own.listed[f.Number] = f
	}
	donors := []*donor{own}
	for _, dir := range dirs {
		names, _ := config.FS.List(dir) // a directory that cannot be listed has nothing to offer
		for _, name := range names {
			gen, ok := store.GenerationNumber(name)
			if !ok {
				continue
			}
			config.Dir = dir
			d := &donor{st: sideStore(config), dir: config.FS.PathJoin(dir, name), through: math.MaxUint64,
				links: make(map[uint64]*link)}
			if err := openReadOnly(d.st, gen); err != nil {
				config.Logger.Warn("the database of an earlier store does not open", "directory", d.dir, "error", err)
			}
			donors = append(donors, d)
		}
	}
	return donors
}

// setAside reports whether the donor is not the open store. Its rows may then be incomplete.
func (d *donor) setAside() bool { return d.listed == nil }

func (d *donor) close() {
	if d.setAside() {
		closeSide(d.st)
	}
	if d.index != nil {
		closeSide(d.index)
		_ = d.st.Config.FS.RemoveAll(d.indexDir) // the next start deletes what is left
	}
}

// find returns the donor's location of a payload, whose length is 0 if it has none. The donor's row
// must equal the snapshot's in everything but the location.
func (d *donor) find(it *item) (at pack.Location, err error) {
	switch {
	case it.id.Index > d.through:
		return at, nil
	case d.index != nil:
		return d.findInIndex(it)
	case d.st.DB == nil:
		return at, store.ErrClosed
	}
	defer d.st.RecoverCorruption(&err)
	_, err = d.st.Get(it.key, func(row []byte) error {
		at = locationAfter(it.header, row)
		return nil
	})
	return at, err
}

// locationAfter returns the location at the end of a row, if the row has that header and a payload.
func locationAfter(header, row []byte) pack.Location {
	rest, ok := bytes.CutPrefix(row, header)
	r := codec.Reader{Rest: rest}
	if at := pack.ReadLocation(&r); ok && r.Done() && !at.IsPlaceholder() {
		return at
	}
	return pack.Location{}
}

// loadDeadLetter fills a dead letter from the donor's copy, if it has one.
func (d *donor) loadDeadLetter(m *proto.Delivery) (ok bool) {
	if d.st.DB != nil {
		defer d.st.RecoverCorruption(new(error))
		_, _ = d.st.Get(d.st.Key(store.RowKept, m.Receipt.Topic, m.Receipt.Offset), func(row []byte) error {
			ok = topic.FillFromCopy(m, row)
			return nil
		})
	}
	return ok
}

// link hard-links the donor's pack of that number as path, which is the new generation's pack to.
func (d *donor) link(number, to uint64, path string) *link {
	files := d.st.Config.FS
	// Only the open store's segments are marked as such, and so return to the log when they expire.
	// The batches in a segment of an earlier log could pass for this log's.
	l := &link{File: d.listed[number]}
	l.Number, d.links[number] = to, l
	if err := files.Link(files.PathJoin(d.dir, pack.Name(number)), path); err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			l.err = err
		}
		return l
	}
	info, err := files.Stat(path)
	if err != nil {
		return l
	}
	if d.setAside() { // its rows may refer to bytes that were never synced
		f, err := files.Open(path)
		if err != nil || errors.Join(f.Sync(), f.Close()) != nil {
			return l
		}
		l.Size = uint64(info.Size())
	}
	l.present = uint64(info.Size())
	return l
}
