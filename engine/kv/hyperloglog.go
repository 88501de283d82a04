package kv

import (
	"errors"

	"tercet.dev/tercet/engine/kv/hll"
	"tercet.dev/tercet/engine/kv/keyevent"
)

// sketchWork is the work of decoding a HyperLogLog and then encoding, merging or counting it.
const sketchWork = 32 << 10

const errSketchFormat = "WRONGTYPE Key is not a valid HyperLogLog string value."

// openSketch opens a string that is a HyperLogLog, and passes its value to parse, unless the key is missing.
func (k *Keyspace) openSketch(key []byte, parse func(value []byte) error) *object {
	o := k.openAs(key, KindString)
	k.spend(sketchWork)
	if o.kind == KindNone {
		return o
	}
	if stringLen(o) > hll.BytesMax {
		fail(errSketchFormat)
	}
	if err := parse(k.stringOf(o)); errors.Is(err, hll.ErrCorrupt) {
		fail("INVALIDOBJ Corrupted HLL object detected")
	} else if err != nil {
		fail(errSketchFormat)
	}
	return o
}

func cmdPFAdd(k *Keyspace, args [][]byte) Value {
	var s hll.Sketch
	o := k.openSketch(args[1], s.Parse)
	changed := o.kind == KindNone
	for _, element := range args[2:] {
		changed = s.Add(element) || changed
	}
	k.editing = true
	if !changed {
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

// mergeSketches makes an empty sketch the union of the keys, and returns the first of them.
func (k *Keyspace) mergeSketches(s *hll.Sketch, keys [][]byte) *object {
	o := k.openSketch(keys[0], s.Parse)
	for _, key := range keys[1:] {
		var other hll.Sketch
		k.openSketch(key, other.Parse)
		s.Merge(&other)
	}
	return o
}

var sketchCounts hll.Counts

// cmdPFCount does not store the count in the value as Valkey does, so it is a read.
func cmdPFCount(k *Keyspace, args [][]byte) Value {
	if len(args) > 2 {
		var s hll.Sketch
		k.mergeSketches(&s, args[1:])
		return Int(s.Count())
	}
	var count int64
	k.openSketch(args[1], func(value []byte) (err error) {
		count, err = sketchCounts.Of(Key{k.DB, args[1]}.Hash(), value)
		return err
	})
	return Int(count)
}

func cmdPFMerge(k *Keyspace, args [][]byte) Value {
	var s hll.Sketch
	o := k.mergeSketches(&s, args[1:])
	s.Invalidate()
	k.putString(o, s.Bytes(), o.expiry)
	k.notify(keyevent.String, "pfadd", o)
	return OK
}
