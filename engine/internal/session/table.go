package session

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// Table is the store.StatePart for client sessions.
type Table struct {
	ByID map[proto.IntakeID]*Session
	// Removed lists the closed sessions whose rows the next checkpoint deletes.
	Removed []proto.IntakeID
}

// Reset removes all sessions from memory.
func (s *Table) Reset() { *s = Table{ByID: make(map[proto.IntakeID]*Session)} }

// Load reads the sessions of the last checkpoint.
func (s *Table) Load(scan store.ScanFunc) error {
	return scan(store.RowIntake, func(key, row []byte) (err error) {
		id, _ := store.KeyPart(key, 0)
		s.ByID[proto.IntakeID(id)], err = Parse(proto.IntakeID(id), row)
		return err
	})
}

// Save writes every open session and deletes the closed ones.
func (s *Table) Save(w *store.CheckpointWriter) {
	for _, id := range s.Removed {
		w.Delete(store.RowIntake, uint64(id))
	}
	s.Removed = nil
	for _, id := range order.SortedKeys(s.ByID) {
		w.Put(s.ByID[id].AppendRow(nil), store.RowIntake, uint64(id))
	}
}

// AppendHash appends the rows of all sessions, in order of ID.
func (s *Table) AppendHash(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(s.ByID)))
	for _, id := range order.SortedKeys(s.ByID) {
		b = binary.AppendUvarint(b, uint64(id))
		b = codec.AppendBytes(b, s.ByID[id].AppendRow(nil))
	}
	return b
}
