package engine

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// Idempotency keys. A key is held in memory until the next checkpoint, which writes all new ones in rows K of many keys
// each. One by one, at random places, they would cost a message several times more, and as rows of their own still as much
// as the rest of it. A row stands in the bucket of its retention class and expiry, and falls with the bucket. A filter in
// memory per bucket makes it improbable that the search for a key that is not there reads anything; what a filter says is
// verified by the row, so filters, which are made anew at every start, have no part in what replicas decide.
//
// Class c holds windows of [2^c, 2^(c+1)) seconds, in buckets of half of 2^c. So no bucket has two messages for one key: what
// takes up an expired key again, within the same class, expires at least 2^c after the one before it did, which is beyond
// the end of that one's bucket.

// keyHash is 128 bits of SHA-256 over topic, deployment and key.
type keyHash struct{ hi, lo uint64 }

// keyBucket names a bucket.
type keyBucket struct {
	class uint64
	epoch uint64
}

// keyRef is what a key leads to.
type keyRef struct {
	index  uint64
	expiry int64
	pos    uint32
	kind   MessageKind
	class  uint8 // of its bucket; in the store the row's key says it
}

func (ref *keyRef) id(shard uint16) MessageID {
	return MessageID{Shard: shard, Kind: ref.kind, Index: ref.index, Pos: ref.pos}
}

// keyEntry is a key on its way to or from the store.
type keyEntry struct {
	hash keyHash
	ref  keyRef
}

// keyRowBits is how many bits of the hash name the row of a key in its bucket. With a million keys in a bucket a row has 61,
// and a search for one that is there reads 1.6 KB.
const keyRowBits = 14

func (h keyHash) row() uint64 { return h.hi >> (64 - keyRowBits) }

const (
	// keyDirt is what a new key takes in memory, and counts towards the next checkpoint.
	keyDirt = 128
	// newKeysMax is how many new keys wait for a checkpoint, which is asked for at half of that. Beyond it Apply writes them.
	newKeysMax = 1 << 19
	// keyRowsPerBatch bounds how long Apply waits if its own batch comes behind one with keys: less than a millisecond.
	keyRowsPerBatch = 512
	keyRowVersion   = 2
)

const keyClassMax = 40

func keyClass(window int64) uint64 {
	s := uint64(max(window/1000, 1))
	return min(uint64(bits.Len64(s))-1, keyClassMax)
}

// width is how long a bucket of the class is, in milliseconds.
func keyWidth(class uint64) uint64 { return 500 << class }

func bucketOf(class uint64, expiry int64) keyBucket {
	return keyBucket{class: class, epoch: uint64(expiry) / keyWidth(class)}
}

// over reports that everything in the bucket has expired.
func (b keyBucket) over(now int64) bool { return (b.epoch+1)*keyWidth(b.class) <= uint64(now) }

// dedupState is the statePart of the idempotency keys.
type dedupState struct {
	// keyFilters are the buckets of the idempotency keys in the store. newKeys are not there yet, leavingKeys are those that a
	// checkpoint is writing.
	keyFilters           map[keyBucket]*keyFilter
	newKeys, leavingKeys *keyTable
	keysTaken            int // how many new idempotency keys the last checkpoint found
}

func (s *dedupState) reset() {
	*s = dedupState{keyFilters: make(map[keyBucket]*keyFilter), newKeys: newKeyTable(0)}
}

// appendHash appends nothing: which keys are in memory depends on when a node made its checkpoints. FullHash covers them.
func (s *dedupState) appendHash(b []byte) []byte { return b }

// hashKey hashes a key with its scope. A purge gives the topic another number to hash with. The cluster's secret is in it so that
// nobody can choose keys that meet in one place of a table, a filter or a row.
func (e *Engine) hashKey(t *topic, deployment, key []byte) keyHash {
	b := e.rowBuf[:0]
	b = binary.BigEndian.AppendUint64(b, max(t.inc, t.keySpace)^e.keySecret())
	b = codec.AppendBytes(b, deployment)
	b = append(b, key...)
	e.rowBuf = b[:0]
	sum := sha256.Sum256(b)
	return keyHash{binary.BigEndian.Uint64(sum[0:]), binary.BigEndian.Uint64(sum[8:])}
}

func (e *Engine) keySecret() uint64 {
	if len(e.secret) < 8 {
		return 0 // not founded
	}
	return binary.BigEndian.Uint64(e.secret)
}

// findKey returns the message that holds the key at now, if one does.
func (e *Engine) findKey(h keyHash, now int64) (MessageID, bool, error) {
	for _, t := range [...]*keyTable{e.newKeys, e.leavingKeys} {
		if ref := t.find(h); ref != nil && ref.expiry > now {
			return ref.id(e.o.Shard), true, nil
		}
	}
	for b, f := range e.keyFilters { // at most one row lives, so the order does not show
		if b.over(now) || !f.has(h) {
			continue
		}
		v, closer, err := e.db.Get(e.keys.key(rowKey, b.class, b.epoch, h.row()))
		if errors.Is(err, pebble.ErrNotFound) {
			continue
		}
		if err != nil {
			return MessageID{}, false, fmt.Errorf("reading a key: %w", err)
		}
		var found keyRef
		err = parseKeys(v, b, func(k *keyEntry) bool {
			if k.hash == h {
				found = k.ref
			}
			return k.hash != h
		})
		_ = closer.Close()
		if err != nil {
			return MessageID{}, false, err
		}
		if (found.index < e.index || e.seeLaterRows) && found.expiry > now {
			return found.id(e.o.Shard), true, nil
		}
	}
	return MessageID{}, false, nil
}

// holdKey notes that a message of the entry being applied holds the key.
func (e *Engine) holdKey(h keyHash, pos uint32, kind MessageKind, now, window int64) {
	e.newKeys.add(h, keyRef{index: e.index, pos: pos, kind: kind, expiry: now + window, class: uint8(keyClass(window))})
	e.dirtRough.Add(keyDirt)
}

// keyWindow is how long a key is held: the life of its message.
func keyWindow(retention uint32) int64 {
	if retention == 0 {
		return limits.RetentionMax.Milliseconds()
	}
	return int64(retention) * 1000
}

// saveKeys writes the keys that a checkpoint has taken, beside Apply, which finds them in memory until they are written.
func (e *Engine) saveKeys(now int64) error {
	t := e.leavingKeys
	e.keysTaken = t.len()
	rows := t.rows(now)
	if err := e.putKeys(t.keys, rows); err != nil {
		return err
	}
	e.mu.Lock()
	e.filterKeys(t.keys, rows)
	e.leavingKeys = nil
	e.mu.Unlock()
	return nil
}

// spillKeys writes the new keys before a checkpoint does, which rule 16(a) allows for: rows of later entries may be there
// at any time.
func (e *Engine) spillKeys() error {
	t := e.newKeys
	rows := t.rows(e.stamp.Cluster)
	if err := e.putKeys(t.keys, rows); err != nil {
		return err
	}
	e.filterKeys(t.keys, rows)
	t.clear()
	return nil
}

// putKeys adds keys to their rows. Pebble joins what one row is given at several times when it reads or compacts.
func (e *Engine) putKeys(keys []keyEntry, rows map[keyBucket][]uint32) error {
	var row []byte
	for b, places := range rows {
		for len(places) > 0 {
			batch := e.db.NewBatch()
			for n := 0; n < keyRowsPerBatch && len(places) > 0; n++ {
				at := keys[places[0]].hash.row()
				same := 1
				for same < len(places) && keys[places[same]].hash.row() == at {
					same++
				}
				row = appendKeys(row[:0], b, keys, places[:same])
				_ = batch.Merge(e.keys.key(rowKey, b.class, b.epoch, at), row, nil)
				places = places[same:]
			}
			if err := errors.Join(batch.Commit(pebble.NoSync), batch.Close()); err != nil {
				return fmt.Errorf("writing keys: %w", err)
			}
		}
	}
	return nil
}

// filterKeys adds keys that are in the store to the filters of their buckets.
func (s *dedupState) filterKeys(keys []keyEntry, rows map[keyBucket][]uint32) {
	for b, places := range rows {
		f := s.keyFilters[b]
		if f == nil {
			// The bucket before it says how many keys to expect, if there is one.
			f = newKeyFilter(max(4*len(places), s.keyFilters[keyBucket{b.class, b.epoch - 1}].count()))
			s.keyFilters[b] = f
		}
		f.expect(len(places))
		for _, i := range places {
			f.add(keys[i].hash)
		}
	}
}

// appendKeys appends what a row is given at a time.
func appendKeys(b []byte, bucket keyBucket, keys []keyEntry, places []uint32) []byte {
	b = append(b, keyRowVersion)
	b = binary.AppendUvarint(b, uint64(len(places)))
	for _, i := range places {
		k := &keys[i]
		b = binary.LittleEndian.AppendUint64(b, k.hash.hi)
		b = binary.LittleEndian.AppendUint64(b, k.hash.lo)
		b = append(b, byte(k.ref.kind))
		b = binary.AppendUvarint(b, k.ref.index)
		b = binary.AppendUvarint(b, uint64(k.ref.pos))
		b = binary.AppendUvarint(b, uint64(k.ref.expiry)-bucket.epoch*keyWidth(bucket.class))
	}
	return b
}

// parseKeys visits the keys of a row until visit returns false. After a crash some may be there twice.
func parseKeys(row []byte, bucket keyBucket, visit func(*keyEntry) bool) error {
	r := newReader(row)
	from := bucket.epoch * keyWidth(bucket.class)
	for len(r.Rest) > 0 {
		if v := r.Byte(); v != keyRowVersion {
			return rowError(rowKey, v)
		}
		for range r.Count(20) {
			k := keyEntry{hash: keyHash{r.Uint64(), r.Uint64()}}
			k.ref = keyRef{class: uint8(bucket.class), kind: MessageKind(r.Byte()), index: r.Uvarint(), pos: uint32(r.UpTo(1<<32 - 1)), expiry: int64(from + r.UpTo(keyWidth(bucket.class)-1))}
			if r.Failed {
				return errMalformed
			}
			if !visit(&k) {
				return nil
			}
		}
	}
	return r.Err()
}

// save removes the buckets that are over as of a checkpoint. New keys are written by saveKeys, outside the lock.
func (s *dedupState) save(w *checkpointWriter) {
	for b := range s.keyFilters {
		if b.over(w.state.stamp.Cluster) {
			delete(s.keyFilters, b)
			_ = w.batch.DeleteRange(w.keys.key(rowKey, b.class, b.epoch), w.keys.key(rowKey, b.class, b.epoch+1), nil)
		}
	}
}

// load makes the filters from the rows. Rows of later entries are among them, which does no harm.
func (s *dedupState) load(scan scanFunc) error {
	var at keyBucket
	var hashes []keyHash
	flush := func() {
		if len(hashes) == 0 {
			return
		}
		f := newKeyFilter(len(hashes))
		for _, h := range hashes {
			f.add(h)
		}
		s.keyFilters[at] = f
		hashes = hashes[:0]
	}
	err := storedKeys(scan, func(b keyBucket, k *keyEntry) error {
		if b != at {
			flush()
			at = b
		}
		hashes = append(hashes, k.hash)
		return nil
	})
	flush()
	return err
}

// storedKeys visits all keys in the store, bucket by bucket.
func storedKeys(scan scanFunc, visit func(b keyBucket, k *keyEntry) error) error {
	return scan(rowKey, func(key, row []byte) error {
		class, _ := keyPart(key, 0)
		epoch, ok := keyPart(key, 1)
		if !ok || class > keyClassMax {
			return errMalformed
		}
		b := keyBucket{class, epoch}
		var err error
		bad := parseKeys(row, b, func(k *keyEntry) bool {
			err = visit(b, k)
			return err == nil
		})
		return cmp.Or(err, bad)
	})
}

// keyFilter is a Bloom filter in blocks of a cache line, 16 bits a key, in layers each at least four times as large as
// the one before, twice once they are large: the number of keys is not known when it begins.
type keyFilter struct {
	layers [][][8]uint64
	room   int // keys the last layer still takes
	keys   int
}

const (
	filterBlockKeys = 32               // 512 bits, 16 a key
	filterFirst     = 256              // blocks of the smallest layer: 16 KiB
	filterLarge     = 16 * filterFirst // blocks of the first layer whose next one is only twice as large
)

func filterBlocks(keys int) int { return (keys + filterBlockKeys - 1) / filterBlockKeys }

func newKeyFilter(expect int) *keyFilter {
	f := &keyFilter{}
	f.grow(max(filterFirst, filterBlocks(expect)))
	return f
}

func (f *keyFilter) count() int {
	if f == nil {
		return 0
	}
	return f.keys
}

func (f *keyFilter) grow(blocks int) {
	f.layers = append(f.layers, make([][8]uint64, blocks))
	f.room = blocks * filterBlockKeys
}

func (f *keyFilter) bytes() int {
	n := 0
	for _, l := range f.layers {
		n += 64 * len(l)
	}
	return n
}

// expect makes room for n keys in one layer. Keys that come in their order would else fill a layer's first blocks alone.
func (f *keyFilter) expect(n int) {
	if f.room < n {
		last, times := len(f.layers[len(f.layers)-1]), 4
		if last >= filterLarge {
			times = 2 // what stays empty of a large layer weighs more than another look
		}
		f.grow(max(times*last, filterBlocks(n)))
	}
}

// add adds a key for which there is room.
func (f *keyFilter) add(h keyHash) {
	f.room--
	f.keys++
	l := f.layers[len(f.layers)-1]
	hi, _ := bits.Mul64(h.hi, uint64(len(l)))
	b := &l[hi]
	for x, n := h.lo, 0; n < 7; x, n = x>>9, n+1 {
		b[x>>6&7] |= 1 << (x & 63)
	}
}

func (f *keyFilter) has(h keyHash) bool {
next:
	for _, l := range f.layers {
		hi, _ := bits.Mul64(h.hi, uint64(len(l)))
		b := &l[hi]
		for x, n := h.lo, 0; n < 7; x, n = x>>9, n+1 {
			if b[x>>6&7]&(1<<(x&63)) == 0 {
				continue next
			}
		}
		return true
	}
	return false
}
