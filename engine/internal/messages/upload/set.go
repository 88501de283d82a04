package upload

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/internal/messages/delay"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/internal/codec"
)

// Set holds the uploads of large messages and commands that are in progress, and saves them in checkpoints.
type Set struct {
	Store  *store.Store
	Topics *topic.Set
	Delays *delay.Set

	// ByID holds the uploads in progress.
	ByID           map[uint64]*Upload
	removedUploads []uint64
	DeadParts      []deadParts
	// Staged is the upload that holds the rows of a large transaction. It is replicated from feature level 4.
	Staged StagedRows
	// NewParts and NewLarge are the parts and large messages that the entry being applied has added.
	NewParts []Part
	NewLarge []NewLarge
	// held has the uploads of HoldParts. CheckpointMu guards it.
	held map[uint64]bool
}

// Reset forgets all uploads and the staged transaction.
func (us *Set) Reset() {
	us.ByID, us.removedUploads, us.DeadParts, us.Staged = make(map[uint64]*Upload), nil, nil, StagedRows{}
}

// Load reads the open uploads of the last checkpoint.
func (us *Set) Load(scan store.ScanFunc) error {
	return scan(store.RowUpload, func(key, row []byte) (err error) {
		id, _ := store.KeyPart(key, 0)
		us.ByID[id], err = parseUpload(id, row)
		return err
	})
}

// Save writes the changed uploads, and deletes the ended ones and the parts that are no longer needed.
func (us *Set) Save(w *store.CheckpointWriter) {
	for _, id := range us.removedUploads {
		w.Delete(store.RowUpload, id)
	}
	for _, d := range us.DeadParts {
		_ = w.Batch.DeleteRange(w.Keys.Key(store.RowPart, d.topic, d.from), w.Keys.Key(store.RowPart, d.topic, d.to), nil)
	}
	us.removedUploads, us.DeadParts = nil, nil
	for _, id := range order.SortedKeys(us.ByID) {
		if u := us.ByID[id]; u.Dirty {
			u.Dirty = false
			w.Put(u.appendRow(nil), store.RowUpload, id)
		}
	}
}

// AppendHash appends the rows of all open uploads, in order of ID.
func (us *Set) AppendHash(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(us.ByID)))
	for _, id := range order.SortedKeys(us.ByID) {
		b = binary.AppendUvarint(b, id)
		b = codec.AppendBytes(b, us.ByID[id].appendRow(nil))
	}
	return b
}
