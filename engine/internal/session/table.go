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
	ByID map[proto.SessionID]*Session
	// Removed lists the closed sessions whose rows the next checkpoint deletes.
	Removed []proto.SessionID
}

// Reset removes all sessions from memory.
func (s *Table) Reset() { *s = Table{ByID: make(map[proto.SessionID]*Session)} }

// Load reads the sessions of the last checkpoint.
func (s *Table) Load(scan store.ScanFunc) error {
	return scan(store.RowSession, func(key, row []byte) (err error) {
		id, _ := store.KeyPart(key, 0)
		s.ByID[proto.SessionID(id)], err = Parse(proto.SessionID(id), row)
		return err
	})
}

// Save writes every open session and deletes the closed ones.
func (s *Table) Save(w *store.CheckpointWriter) {
	for _, id := range s.Removed {
		w.Delete(store.RowSession, uint64(id))
	}
	s.Removed = nil
	for _, id := range order.SortedKeys(s.ByID) {
		w.Put(s.ByID[id].AppendRow(nil), store.RowSession, uint64(id))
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
