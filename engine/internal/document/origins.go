package document

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/proto/seal"
)

const originsKey = "until"

// OriginsUntil returns the cluster time at which the last seal.Origin expires, or 0 if there was none.
func (dt *Tables) OriginsUntil() (until int64) {
	if d := dt.documents[seal.OriginsTable][originsKey]; d != nil {
		until, _ = binary.Varint(d.value)
	}
	return until
}

// ExtendOrigins raises OriginsUntil to until.
func (dt *Tables) ExtendOrigins(until int64) {
	if until > dt.OriginsUntil() {
		dt.setPrivate(seal.OriginsTable, originsKey, binary.AppendVarint(nil, until))
	}
}
