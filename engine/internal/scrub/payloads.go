package scrub

import (
	"bytes"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// A batch of payloads is read in the order of their locations, so larger batches need fewer disk reads. A pass resumes at a batch.
const (
	batchRows  = 32 << 10
	batchBytes = 256 << 20
)

// payload is a stored block or part, with its location on this node.
type payload struct {
	id integrity.PayloadID
	at pack.Location
}

// parseRow decodes a block's or part's row.
func parseRow(key, row []byte) (p payload, err error) {
	p.id.Topic, _ = store.KeyPart(key, 0)
	p.id.Base, _ = store.KeyPart(key, 1)
	if key[0] == store.RowPart {
		number, _ := store.KeyPart(key, 2)
		p.id.IsPart, p.id.Part = true, uint32(number)
		p.id.Index, p.at, err = upload.ParsePart(row)
		return p, err
	}
	var b block.Block
	err = b.Parse(p.id.Topic, p.id.Base, row)
	p.id.Index, p.at = b.Index, b.At
	return p, err
}

// get passes a row to use, which is not called if there is none.
func (s *Store) get(key []byte, use func(row []byte) error) error {
	row, closer, err := s.Shard.Store.DB.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(use(row), closer.Close())
}

// locate returns a payload's current location, whose length is 0 if this node does not store it.
func (s *Store) locate(id integrity.PayloadID) (at pack.Location, err error) {
	key := s.Shard.Store.Key(store.RowBlock, id.Topic, id.Base)
	if id.IsPart {
		key = s.Shard.Store.Key(store.RowPart, id.Topic, id.Base, uint64(id.Part))
	}
	applied := s.Shard.Store.AppliedSeen()
	err = s.get(key, func(row []byte) error {
		p, err := parseRow(key, row)
		if p.id.Index <= applied { // rule 16(a): the location in a later row is stale
			at = p.at
		}
		return err
	})
	return at, err
}

// read reads a payload from its payload file, following it if a checkpoint moves it. If it is damaged, read marks the pack and returns
// integrity.ErrDamaged, joined with the cause, and the location.
func (s *Store) read(p payload) ([]byte, pack.Location, error) {
	for at := p.at; at.Length > 0; {
		data, err := s.Shard.Store.Packs.Read(p.id.Topic, p.id.Base, at)
		detail := store.PackDamage(err)
		if detail == "" {
			return data, at, err
		}
		failed, cause := at, err
		if at, err = s.locate(p.id); err != nil {
			return nil, at, err
		}
		if at == failed {
			s.Shard.Store.MarkDamaged(at.Pack, detail)
			return nil, at, errors.Join(integrity.ErrDamaged, cause)
		}
	}
	return nil, pack.Location{}, integrity.ErrAbsent
}

// ReadPayload implements integrity.Store.
func (s *Store) ReadPayload(id integrity.PayloadID) (data []byte, err error) {
	err = s.reading(nil, func() error {
		if id == integrity.DeadLetterID(id.Topic, id.Base) {
			found, err := s.Shard.Store.Get(s.Shard.Store.Key(store.RowKept, id.Topic, id.Base), func(row []byte) error {
				data = bytes.Clone(row)
				return nil
			})
			if !found && err == nil {
				return integrity.ErrAbsent
			}
			return err
		}
		at, err := s.locate(id)
		if err != nil {
			return err
		}
		if patch, ok := s.Shard.Store.Packs.Damage.Patch(at); ok {
			data = patch.Payload
			return nil
		}
		data, _, err = s.read(payload{id, at})
		return err
	})
	return data, err
}

// each visits the applied payloads from the row key from on, parts before blocks, until visit returns false. It returns the key at which it
// stopped, or nil at the end.
func (s *Store) each(from []byte, visit func(p payload) bool) (next []byte, err error) {
	sh := s.Shard
	applied := sh.Store.AppliedSeen()
	for _, kind := range []byte{store.RowPart, store.RowBlock} {
		it, err := sh.Store.RowIter(kind)
		if err != nil {
			return nil, err
		}
		for it.SeekGE(from); it.Valid() && next == nil; it.Next() {
			var p payload
			row, err := it.ValueAndErr()
			if err == nil {
				p, err = parseRow(it.Key(), row)
			}
			if err != nil {
				return nil, errors.Join(err, it.Close())
			}
			if p.at.Length > 0 && p.id.Index <= applied && !visit(p) {
				next = bytes.Clone(it.Key())
			}
		}
		if err := it.Close(); err != nil || next != nil {
			return next, err
		}
	}
	return nil, nil
}

// ScrubPayloads implements integrity.Store.
func (s *Store) ScrubPayloads(cursor []byte, pace integrity.Pace) (next []byte, err error) {
	if len(cursor) == 0 {
		if err := s.checkPackFiles(); err != nil {
			return nil, err
		}
	}
	var (
		batch []payload
		size  int
		packs *pack.Set
	)
	err = s.reading(nil, func() (err error) {
		packs = s.Shard.Store.Packs
		next, err = s.each(cursor, func(p payload) bool {
			if len(batch) == batchRows || size >= batchBytes {
				return false
			}
			batch, size = append(batch, p), size+int(p.at.Length)
			return true
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	for span, cost := range pack.Spans(batch, func(p *payload) pack.Location { return p.at }) {
		if err := pace(cost); err != nil {
			return nil, err
		}
		err := s.reading(packs, func() (failed error) {
			packs.Uncached(span[0].at, span[len(span)-1].at, func() {
				for _, p := range span {
					if _, _, err := s.read(p); err != nil && !errors.Is(err, integrity.ErrDamaged) && !errors.Is(err, integrity.ErrAbsent) {
						failed = err
					}
				}
			})
			return failed
		})
		if errors.Is(err, errReplaced) {
			return nil, nil // installing the snapshot verified all payloads
		}
		if err != nil {
			return nil, err
		}
	}
	return next, nil
}

// checkPackFiles makes a checkpoint, so that all payloads are on disk, and checks that its payload files exist. Reads would not notice a missing
// file that is still open.
func (s *Store) checkPackFiles() error {
	sh := s.Shard
	if _, err := checkpoint.Write(sh); err != nil {
		return err
	}
	sh.Store.CheckpointMu.Lock()
	defer sh.Store.CheckpointMu.Unlock()
	return s.reading(nil, func() error { return sh.Store.Packs.CheckFiles(sh.Store.MarkDamaged) })
}
