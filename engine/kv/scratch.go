package kv

import "encoding/binary"

// NewScratch returns an overlay for commands whose rows are thrown away, above a base in which other keys keep changing. Its
// objects get IDs that the base never uses.
func NewScratch(base RowReader) *Overlay {
	o := NewOverlay(base)
	o.Set([]byte{rowLastID}, binary.AppendUvarint(nil, 1<<62))
	return o
}
