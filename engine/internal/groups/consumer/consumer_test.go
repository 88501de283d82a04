package consumer

import (
	"bytes"
	"testing"

	"tercet.dev/tercet/engine/internal/messages/topictest"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// Each change starts from a saved set, so the loaded one differs if a change is not marked.
func TestEveryChangeIsSaved(t *testing.T) {
	l, s := topictest.New(t), new(Set)
	for _, change := range []func(){
		func() { s.See("a", 10) },
		func() { s.See("b", 10) },
		func() { s.See("a", 20) },
		func() { s.MarkActive(s.Named("b"), 30) },
		func() { s.Delete(s.Named("a")) },
	} {
		change()
		l.Want("dirty", s.Dirty(), true)
		s.MarkClean()
		l.Write(func(batch lsm.Batch) { s.Save(l.Store, batch, 1, 2) })
		var loaded Set
		l.Must(l.Store.Scan(store.RowConsumer, func(key, row []byte) error {
			number, _ := store.KeyPart(key, 2)
			return loaded.Load(uint32(number), row, false)
		}))
		l.Want("loaded", loaded.AppendHash(nil, bytes.Clone), s.AppendHash(nil, bytes.Clone))
	}
}

func TestOnlyIdleConsumersAreDeletedAndNoNumberReturns(t *testing.T) {
	l, s := topictest.New(t), new(Set)
	busy, _ := s.See("busy", 1)
	idle, _ := s.See("idle", 1)
	s.Count(busy.Number(), 1)
	s.DeleteIdle()
	l.Want("names", []string{s.NameOf(busy.Number()), s.NameOf(idle.Number())}, []string{"busy", ""})
	again, isNew := s.See("idle", 2)
	l.Want("a new number", isNew && again.Number() > idle.Number(), true)
}

func TestAPollIsNotReplicatedUntilItsConsumerLooksIdle(t *testing.T) {
	l, s := topictest.New(t), new(Set)
	c, _ := s.See("a", 1000)
	s.MarkClean()
	l.Want("answered locally", c.Poll(5000) && !s.Dirty(), true)
	l.Want("idle", s.Describe(nil, 5500)[0].Idle, 500)
	l.Want("answered locally after a minute", c.Poll(1000+seenEvery), false)
}
