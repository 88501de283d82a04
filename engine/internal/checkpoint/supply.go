package checkpoint

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// The receiver of an ExportRows asks for payloads by the sender's locations, which are in its rows:
//
//	request   from | limit | (payload ID | place | n | dead u8 × n)*
//	response  (size | xxHash64 u64le | bytes)*
//
// Size and checksum are those of the payload without its dead records, which is the same on every
// replica. The size is 0 if the sender cannot read it. bytes, which has a length prefix, is up to
// limit bytes of it, starting at from.

const (
	// supplyBytes limits the payload bytes of a response, which shares a connection with clients'
	// requests.
	supplyBytes = 1 << 20
	// supplyLengthMax is more than any payload's length. COPY makes the largest.
	supplyLengthMax = 8 * limits.CopyBytesMax
)

// wanted is a live payload of a snapshot.
type wanted struct {
	id integrity.PayloadID
	// at is its location on the sender.
	at pack.Location
	// dead marks a block's records that are dead as of the snapshot. It is nil if there are none.
	dead []bool
}

func (w *wanted) append(b []byte) []byte {
	b = binary.AppendUvarint(w.at.Append(w.id.Append(b)), uint64(len(w.dead)))
	for _, dead := range w.dead {
		b = codec.AppendBool(b, dead)
	}
	return b
}

// canonical returns a copy of the payload without its dead records, or nil if that copy is nil,
// lacks a live record, or is another part.
func (w *wanted) canonical(payload []byte) []byte {
	if w.id.IsPart {
		if number, n := binary.Uvarint(payload); n <= 0 || number != uint64(w.id.Part) {
			return nil
		}
		return payload
	}
	switch {
	case !topic.HasLiveRecords(payload, w.dead):
		return nil
	case w.dead == nil:
		return payload
	}
	return topic.AppendLiveRecords(nil, payload, w.dead)
}

// SupplyPayloads answers a request for payloads of an open ExportRows. It calls live for those that
// the export lacks or cannot read.
func SupplyPayloads(sh *shard.Shard, request []byte, live func(integrity.PayloadID) ([]byte, error)) ([]byte, error) {
	packs := sh.Store.NewPacks(sh.Store.ExportDir())
	defer packs.Close()
	ahead, r := packs.NewReadAhead(), codec.Reader{Rest: request}
	from, limit := r.Uvarint(), r.UpTo(supplyBytes)
	var response []byte
	for len(r.Rest) > 0 {
		w := wanted{id: integrity.ReadID(&r), at: pack.ReadLocation(&r)}
		for range r.Count(1) {
			w.dead = append(w.dead, r.Bool())
		}
		if r.Failed || w.at.Length > supplyLengthMax {
			return nil, codec.ErrMalformed
		}
		payload, err := ahead.Read(w.id.Topic, w.id.Base, w.at)
		if store.PackDamage(err) != "" {
			payload, err = live(w.id)
		}
		if err != nil && !errors.Is(err, integrity.ErrDamaged) && !errors.Is(err, integrity.ErrAbsent) {
			return nil, err
		}
		payload = w.canonical(payload)
		response = binary.AppendUvarint(response, uint64(len(payload)))
		response = binary.LittleEndian.AppendUint64(response, xxhash.Sum64(payload))
		payload = payload[min(from, uint64(len(payload))):]
		response = codec.AppendBytes(response, payload[:min(limit, uint64(len(payload)))])
	}
	return response, r.Err()
}

// supplied is the sender's response for one payload.
type supplied struct {
	size, sum uint64
	bytes     []byte
}

// sender is the requesting side of SupplyPayloads.
type sender func(request []byte) ([]byte, error)

// ask makes one request. Without items, it only checks that the transfer goes on.
func (s sender) ask(items []*item, from, limit int) ([]supplied, error) {
	request := binary.AppendUvarint(binary.AppendUvarint(nil, uint64(from)), uint64(limit))
	for _, it := range items {
		request = it.append(request)
	}
	response, err := s(request)
	if err != nil {
		return nil, fmt.Errorf("asking the sender for payloads: %w", err)
	}
	r, out := codec.Reader{Rest: response}, make([]supplied, len(items))
	for i := range out {
		out[i] = supplied{size: r.UpTo(supplyLengthMax), sum: r.Uint64(), bytes: r.Bytes()}
	}
	return out, r.Err()
}

// complete fetches the rest of a payload that did not fit in its first response, and checks it.
func (s sender) complete(it *item, first supplied) ([]byte, error) {
	payload := first.bytes[:len(first.bytes):len(first.bytes)]
	for uint64(len(payload)) < first.size {
		more, err := s.ask([]*item{it}, len(payload), supplyBytes)
		if err != nil {
			return nil, err
		}
		if len(more[0].bytes) == 0 {
			break
		}
		payload = append(payload, more[0].bytes...)
	}
	if xxhash.Sum64(payload) != first.sum {
		return nil, errors.New("a payload changed during the transfer")
	}
	return payload, nil
}
