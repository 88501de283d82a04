package document

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

// sealTable holds the topics' seals by topic name. Its name is not valid UTF-8, so no command can write to it.
const sealTable = "\xffseals"

// Seal is a topic's seal, which package seal describes.
type Seal struct{ Epoch, Number uint64 }

// Seals returns the number of seals.
func (dt *Tables) Seals() int { return len(dt.seals) }

// Sealed reports whether a topic has a seal.
func (dt *Tables) Sealed(topic string) bool { return dt.seals != nil && dt.seals[topic] != nil }

// Seal returns a topic's seal, or the zero Seal and false.
func (dt *Tables) Seal(topic []byte) (Seal, bool) {
	if dt.seals == nil {
		return Seal{}, false
	}
	return dt.seals[string(topic)].seal()
}

func (d *Document) seal() (Seal, bool) {
	if d == nil {
		return Seal{}, false
	}
	r := codec.Reader{Rest: d.value}
	return Seal{Epoch: r.Uvarint(), Number: r.Uvarint()}, true
}

// SetSeal creates or replaces a topic's seal. It notifies no watcher.
func (dt *Tables) SetSeal(topic string, s Seal) {
	value := binary.AppendUvarint(binary.AppendUvarint(nil, s.Epoch), s.Number)
	dt.put(sealTable, topic, &Document{value: value, revision: dt.Index, dirty: true})
	dt.DirtyBytes.Add(int64(len(topic) + len(value) + 64))
}
