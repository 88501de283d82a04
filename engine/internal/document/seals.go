package document

import (
	"encoding/binary"
	"iter"
	"maps"

	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// leaseTable and leaseKey name the document with the cell's drop lease: a term and a cluster time.
const leaseTable, leaseKey = "\xfflease", "drop"

// Seals returns the number of seal records.
func (dt *Tables) Seals() int { return len(dt.seals) }

// SealNames yields the topics that have a seal record, in no particular order.
func (dt *Tables) SealNames() iter.Seq[string] { return maps.Keys(dt.seals) }

// Sealed reports whether a topic has a seal.
func (dt *Tables) Sealed(topic string) bool {
	_, sealed := dt.seals[topic].seal()
	return sealed
}

// Seal returns a topic's seal, or the zero Record and false.
func (dt *Tables) Seal(topic []byte) (seal.Record, bool) { return dt.seals[string(topic)].seal() }

func (d *Document) seal() (seal.Record, bool) {
	if d != nil {
		if s := seal.DecodeRecord(d.value); s.Mode != seal.Open {
			return s, true
		}
	}
	return seal.Record{}, false
}

// SealRecord is Seal, except that it also returns the record of a seal that has been opened.
func (dt *Tables) SealRecord(topic string) (seal.Record, bool) {
	if d := dt.seals[topic]; d != nil {
		return seal.DecodeRecord(d.value), true
	}
	return seal.Record{}, false
}

// SetSeal creates or replaces a topic's seal. It notifies no watcher.
func (dt *Tables) SetSeal(topic string, s seal.Record) { dt.setPrivate(seal.Table, topic, s.Encode()) }

func (dt *Tables) setPrivate(table, key string, value []byte) {
	dt.put(table, key, &Document{value: value, revision: dt.Store.Index, dirty: true})
	dt.Store.DirtyBytes.Add(int64(len(key) + len(value) + 64))
}

// SealsFull reports whether a new seal evicts another. Once it is true, it stays so.
func (dt *Tables) SealsFull() bool { return len(dt.seals) >= limits.SealsMax }

// ReserveSeal reports whether there is room for another seal. At the limit it evicts the one that was
// released first.
func (dt *Tables) ReserveSeal() bool {
	if !dt.SealsFull() {
		return true
	}
	var name string
	var oldest *Document
	for topic, d := range dt.seals { // the minimum does not depend on map order
		older := oldest == nil || d.revision < oldest.revision || d.revision == oldest.revision && topic < name
		if older && seal.DecodeRecord(d.value).Free() {
			name, oldest = topic, d
		}
	}
	if oldest != nil {
		delete(dt.seals, name)
		dt.removedDocuments = append(dt.removedDocuments, documentName{seal.Table, name})
	}
	return oldest != nil
}

// RenewDropLease records the lease of seal.Renew, and reports whether that has ended a lapse.
func (dt *Tables) RenewDropLease(term, until uint64) (resumed bool) {
	lapsed := !dt.hasDropLease()
	dt.setPrivate(leaseTable, leaseKey, binary.AppendUvarint(binary.AppendUvarint(nil, term), until))
	return lapsed && dt.hasDropLease()
}

// hasDropLease compares the term too, because cluster time may stand still between two leaders.
func (dt *Tables) hasDropLease() bool {
	d := dt.documents[leaseTable][leaseKey]
	if d == nil {
		return false
	}
	r := codec.Reader{Rest: d.value}
	return r.Uvarint() == dt.Store.Term && r.Uvarint() > uint64(dt.Store.Stamp.Cluster)
}

// KeepsAcknowledged reports whether a topic may have a group that this cell does not know yet.
func (dt *Tables) KeepsAcknowledged(topic string) bool {
	return dt.DropsUnderLease(topic) && !dt.hasDropLease()
}

// DropsUnderLease reports whether dropping a topic's acknowledged messages needs the drop lease.
func (dt *Tables) DropsUnderLease(topic string) bool {
	s, _ := dt.seals[topic].seal()
	return s.Mode != seal.Unversioned
}
