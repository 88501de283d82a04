package keyspace

import (
	"encoding/binary"
	"fmt"

	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

const (
	// deletionsPerRow is part of the stored format, like limits.WatchDeletionsMax.
	deletionsPerRow = 1024
	deletionRows    = limits.WatchDeletionsMax / deletionsPerRow
	deletionChains  = 1 << 14
)

// deletions is a ring of the most recently deleted keys. It tells WATCH whether a key that was
// missing, and is missing again, has existed in between. It is replicated from feature level 5.
type deletions struct {
	// Deletion number n, counted from 0, is at n % limits.WatchDeletionsMax.
	ring []deletion
	// count is the number of deletions so far, and sum their rolling hash.
	count, sum uint64
	// forgotten has, per database, the last log index whose deletions may be absent from the ring.
	forgotten [kv.Databases]uint64

	// newest has the first link of each hash chain. A link is a deletion's number plus one.
	newest []uint64
	// saved is count as of the last checkpoint.
	saved uint64
}

type deletion struct {
	key, index uint64 // kv.Key.Hash and the log index
	older      uint64 // the next link of the hash chain
}

// at returns the deletion that a link names, or nil if the ring does not have it.
func (d *deletions) at(link uint64) *deletion {
	if link <= d.count-uint64(len(d.ring)) {
		return nil
	}
	return &d.ring[(link-1)%limits.WatchDeletionsMax]
}

func (d *deletions) add(key, index uint64) {
	if len(d.ring) < limits.WatchDeletionsMax {
		d.ring = append(d.ring, deletion{})
	}
	d.count++
	slot := d.at(d.count)
	d.forgetThrough(slot.index)
	*slot = deletion{key: key, index: index}
	d.sum = (d.sum^key)*0x9e3779b97f4a7c15 + index
	d.chain(d.count)
}

// chain puts a deletion at the front of its hash chain. It replaces a deletion of the same key
// there, so that a queue that keeps running empty does not lengthen the chain.
func (d *deletions) chain(link uint64) {
	if d.newest == nil {
		d.newest = make([]uint64, deletionChains)
	}
	added := d.at(link)
	front := &d.newest[added.key%deletionChains]
	added.older, *front = *front, link
	if older := d.at(added.older); older != nil && older.key == added.key {
		added.older = older.older
	}
}

func (d *deletions) forgetThrough(index uint64) {
	for db := range d.forgotten {
		d.forgotten[db] = max(d.forgotten[db], index)
	}
}

// hasAfter reports whether the ring has a deletion of the key above a log index.
func (d *deletions) hasAfter(key, index uint64) bool {
	if d.newest == nil {
		return false
	}
	for x := d.at(d.newest[key%deletionChains]); x != nil && x.index > index; x = d.at(x.older) {
		if x.key == key {
			return true
		}
	}
	return false
}

// appendSummary appends the replicated state other than the ring, which sum stands for.
func (d *deletions) appendSummary(b []byte) []byte {
	b = binary.LittleEndian.AppendUint64(binary.AppendUvarint(b, d.count), d.sum)
	for _, index := range d.forgotten {
		b = binary.AppendUvarint(b, index)
	}
	return b
}

func (d *deletions) parseSummary(r *proto.Reader) {
	d.count, d.sum = r.Uvarint(), r.Uint64()
	for db := range d.forgotten {
		d.forgotten[db] = r.Uvarint()
	}
}

// save writes the parts of the ring that have changed.
func (d *deletions) save(w *store.CheckpointWriter) {
	var row []byte
	for n := max(d.saved, d.count-uint64(len(d.ring))); n < d.count; n += deletionsPerRow - n%deletionsPerRow {
		number := n / deletionsPerRow % deletionRows
		slots := d.ring[number*deletionsPerRow:]
		row = append(row[:0], store.RowVersion)
		for _, x := range slots[:min(len(slots), deletionsPerRow)] {
			row = binary.AppendUvarint(binary.LittleEndian.AppendUint64(row, x.key), x.index)
		}
		w.Put(row, store.RowDeletions, number)
	}
	d.saved = d.count
}

// load reads the ring. It follows parseSummary.
func (d *deletions) load(scan store.ScanFunc) error {
	err := scan(store.RowDeletions, func(_, row []byte) error {
		r := store.ReadRow(store.RowDeletions, row)
		for len(r.Rest) > 0 && !r.Failed {
			d.ring = append(d.ring, deletion{key: r.Uint64(), index: r.Uvarint()})
		}
		return r.Err()
	})
	if err != nil {
		return err
	}
	kept := uint64(len(d.ring))
	if want := min(d.count, limits.WatchDeletionsMax); kept != want {
		return fmt.Errorf("engine: %d deleted keys are stored instead of %d: %w", kept, want, proto.ErrMalformed)
	}
	for link := d.count - kept + 1; link <= d.count; link++ {
		d.chain(link)
	}
	d.saved = d.count
	return nil
}
