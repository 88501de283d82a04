package scrub

import (
	"errors"
	"slices"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// lossMessagesMax limits the messages of one Loss, and so the work of its command.
const lossMessagesMax = 1000

// Examine implements integrity.Store.
func (s *Store) Examine(ids []integrity.PayloadID, keep bool) (conditions []integrity.Condition, err error) {
	err = s.reading(nil, func() error {
		kept := make(map[uint64]bool)
		for _, id := range ids {
			condition, at, err := s.examine(id)
			if err != nil {
				return err
			}
			conditions = append(conditions, condition)
			if keep && !kept[at.Pack] && (condition == integrity.Corrupt || condition == integrity.Unreadable) {
				if err := s.Shard.Store.KeepPack(at.Pack); err != nil {
					return err
				}
				kept[at.Pack] = true
			}
		}
		return nil
	})
	return conditions, err
}

// examine reads a payload from the disk, and returns its condition and location.
func (s *Store) examine(id integrity.PayloadID) (integrity.Condition, pack.Location, error) {
	at, err := s.locate(id)
	if _, fetched := s.Shard.Store.Packs.Damage.Patch(at); fetched || err != nil {
		return integrity.Intact, at, err
	}
	_ = s.Shard.Store.Packs.Evict(at) // the read reports the same error
	switch _, at, err = s.read(payload{id, at}); {
	case errors.Is(err, integrity.ErrAbsent):
		return integrity.Absent, at, nil
	case errors.Is(err, pack.ErrChecksum):
		return integrity.Corrupt, at, nil
	case errors.Is(err, pack.ErrNeverHeld):
		return integrity.NeverHeld, at, nil
	case errors.Is(err, integrity.ErrDamaged):
		return integrity.Unreadable, at, nil
	}
	return integrity.Intact, at, err
}

// Losses implements integrity.Store.
func (s *Store) Losses(ids []integrity.PayloadID) (losses []integrity.Loss, err error) {
	sh := s.Shard
	byTopic, uploads := make(map[uint64][]proto.MessageID), make(map[uint64]bool)
	err = s.reading(nil, func() error {
		for _, id := range ids {
			if id.IsPart {
				uploads[id.Base] = true
				continue
			}
			live, _, err := s.liveMessages(id)
			if err != nil {
				return err
			}
			byTopic[id.Topic] = append(byTopic[id.Topic], live...)
		}
		for _, id := range order.SortedKeys(uploads) {
			err := s.get(sh.Store.Key(store.RowLarge, id), func(row []byte) error {
				l, _, err := upload.ParseLargeRow(row)
				byTopic[l.Topic] = append(byTopic[l.Topic], l.ID)
				return err
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	names := make(map[uint64]string)
	sh.Store.Mu.RLock()
	for _, id := range order.SortedKeys(uploads) {
		if sh.Uploads.ByID[id] != nil {
			losses = append(losses, integrity.Loss{Command: (&proto.UploadAbort{Upload: id}).AppendTo(nil)})
		}
	}
	for inc := range byTopic {
		if t := sh.Topics.ByInc[inc]; t != nil {
			names[inc] = t.Name
		}
	}
	sealer := proto.NewSealer(sh.Store.Secret)
	sh.Store.Mu.RUnlock()
	for _, inc := range order.SortedKeys(names) {
		for messages := range slices.Chunk(byTopic[inc], lossMessagesMax) {
			loss := integrity.Loss{Topic: names[inc], Command: (&proto.Lose{Topic: inc, IDs: messages}).AppendTo(nil)}
			for _, id := range messages {
				loss.Messages = append(loss.Messages, sealer.MessageID(id))
			}
			losses = append(losses, loss)
		}
	}
	return losses, nil
}
