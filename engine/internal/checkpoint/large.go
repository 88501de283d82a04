package checkpoint

import (
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// goneLarge lists the large messages, up to Raft index applied, that have expired or were removed.
func goneLarge(us *upload.Set, applied uint64, now int64) (gone []proto.Large, err error) {
	err = us.Store.Scan(store.RowLarge, func(key, row []byte) error {
		l, index, err := upload.ParseLargeRow(row)
		if err != nil || index > applied {
			return err
		}
		l.Large.Upload, _ = store.KeyPart(key, 0)
		us.Store.Mu.RLock()
		defer us.Store.Mu.RUnlock()
		if t := us.Topics.ByInc[l.Topic]; t != nil {
			if lives, err := us.Delays.MessageExists(t, l.ID, now); err != nil || lives {
				return err
			}
		}
		gone = append(gone, l.Large)
		return nil
	})
	return gone, err
}

// sweepLarge removes the parts of the large messages that have expired by tick upto.
func sweepLarge(us *upload.Set, batch lsm.Batch, upto int64) (err error) {
	messages, extensions := us.Store.Cursor(us.Store.Key(store.RowLarge), us.Store.KeyEnd(store.RowLarge)), us.Delays.Extensions()
	defer messages.Close(&err)
	defer extensions.Close(&err)
	extendedUntil := func(id uint64) int64 {
		if !messages.SeekGE(us.Store.Key(store.RowLarge, id)) || messages.Part(0) != id {
			return 0
		}
		l, _, err := upload.ParseLargeRow(messages.Value())
		store.MustRead(err)
		if l.ID.Kind != proto.KindDelayed {
			return 0
		}
		return us.Delays.ExtendedUntil(&extensions, topic.DelayedEntry{Topic: l.Topic, Index: l.ID.Index})
	}
	defer us.Store.RecoverPageFault(&err)
	found, err := us.Store.SweepExpiries(batch, store.RowLargeExpiry, upto, func(topic, upload uint64) {
		if until := extendedUntil(upload); until > upto {
			us.Store.Put(batch, nil, store.RowLargeExpiry, uint64(until), topic, upload)
			return
		}
		us.Store.Mu.RLock()
		defer us.Store.Mu.RUnlock()
		us.ExpireParts(batch, topic, upload, upto)
	})
	if found {
		us.Store.Mu.Lock()
		us.Store.Packs.Loosen()
		us.Store.Mu.Unlock()
	}
	return err
}
