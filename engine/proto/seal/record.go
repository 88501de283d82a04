package seal

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
)

const (
	// Table is the document table of a cell's Records, by topic. Its name is not valid UTF-8, so a
	// Document command cannot write to it.
	Table = "\xffseals"
	// RoutesTable is the document table of routes, whose documents may be larger than others.
	RoutesTable = "routes"
	// StampsTable has a document for each table that a cell copies from the first one.
	StampsTable = "cell-stamps"
)

// Mode says how the engine treats a sealed topic. Only Converge sets one other than Unversioned.
type Mode uint8

const (
	// Unversioned is the mode of a topic that has no desired state.
	Unversioned Mode = iota
	// Serving is the normal mode. Acknowledged messages are dropped only under the lease of Renew.
	Serving
	// Fenced is Serving, except that every publish fails with errs.Moved, duplicates included.
	Fenced
	// Released refuses publishes as Fenced does. The topic has no route any more, and the seal may be
	// evicted to make room for another.
	Released
	// Open is Released in the first cell, where the topic then behaves as if it had no seal. The record
	// stays only to refuse late commands.
	Open
)

// Record is a stored seal.
type Record struct {
	Epoch, Number uint64
	Mode          Mode
	// Refused is the code of the first step that failed in the Converge with that Number.
	Refused errs.Code
	// Deleted is the last version at which a deletion released the route of a topic that had moved.
	Deleted uint64
}

// Free reports whether the topic's route has been released.
func (s Record) Free() bool { return s.Mode >= Released }

// Encode returns the stored form. That of an unversioned seal is the one of feature level 4.
func (s Record) Encode() []byte {
	b := binary.AppendUvarint(binary.AppendUvarint(nil, s.Epoch), s.Number)
	if s.Mode != Unversioned {
		b = binary.AppendUvarint(append(b, byte(s.Mode)), uint64(s.Refused))
		if s.Deleted != 0 {
			b = binary.AppendUvarint(b, s.Deleted)
		}
	}
	return b
}

// DecodeRecord is the inverse of Record.Encode.
func DecodeRecord(b []byte) Record {
	r := codec.Reader{Rest: b}
	s := Record{Epoch: r.Uvarint(), Number: r.Uvarint()}
	if len(r.Rest) > 0 {
		s.Mode, s.Refused = Mode(r.Byte()), errs.Code(r.Uvarint())
	}
	if len(r.Rest) > 0 {
		s.Deleted = r.Uvarint()
	}
	return s
}
