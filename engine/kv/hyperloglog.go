package kv

import (
	"errors"

	"tercet.dev/tercet/engine/kv/hll"
	"tercet.dev/tercet/engine/kv/keyevent"
)

// sketchWork is the work of decoding a HyperLogLog and then encoding, merging or counting it.
const sketchWork = 32 << 10

// openSketch opens a string that is a HyperLogLog. A missing key is an empty one.
func (k *Keyspace) openSketch(key []byte) (*object, *hll.Sketch) {
	const errFormat = "WRONGTYPE Key is not a valid HyperLogLog string value."
	o := k.openAs(key, KindString)
	if k.spend(sketchWork); o.kind == KindNone {
		return o, new(hll.Sketch)
	}
	if stringLen(o) > hll.BytesMax {
		fail(errFormat)
	}
	s, err := hll.Parse(k.stringOf(o))
	if errors.Is(err, hll.ErrCorrupt) {
		fail("INVALIDOBJ Corrupted HLL object detected")
	} else if err != nil {
		fail(errFormat)
	}
	return o, s
}

func cmdPFAdd(k *Keyspace, args [][]byte) Value {
	o, s := k.openSketch(args[1])
	changed := o.kind == KindNone
	for _, element := range args[2:] {
		changed = s.Add(element) || changed
	}
	if k.editing = true; !changed {
		return Int(0)
	}
	s.Invalidate()
	// A transaction keeps every row that it writes until it ends, so it overwrites the chunk.
	if value := s.Bytes(); k.inTransaction() && o.extended && len(value) == stringLen(o) {
		k.writeBlob(k.stringBlob(o), value)
		k.save(o)
	} else {
		k.putString(o, value, o.expiry)
	}
	k.notify(keyevent.String, "pfadd", o)
	return Int(1)
}

// mergeSketches returns the first of the keys, and the union of all.
func (k *Keyspace) mergeSketches(keys [][]byte) (*object, *hll.Sketch) {
	o, s := k.openSketch(keys[0])
	for _, key := range keys[1:] {
		_, other := k.openSketch(key)
		s.Merge(other)
	}
	return o, s
}

// cmdPFCount does not store the count in the value as Valkey does, so it is a read.
func cmdPFCount(k *Keyspace, args [][]byte) Value {
	_, s := k.mergeSketches(args[1:])
	return Int(s.Count())
}

func cmdPFMerge(k *Keyspace, args [][]byte) Value {
	o, s := k.mergeSketches(args[1:])
	s.Invalidate()
	k.putString(o, s.Bytes(), o.expiry)
	k.notify(keyevent.String, "pfadd", o)
	return OK
}
