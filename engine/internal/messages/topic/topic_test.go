package topic_test

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/topictest"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

func length(l *topictest.Log) uint64 {
	n, err := l.Topics.Length(l.Topic, l.Now())
	l.Must(err)
	return n
}

func deleteAt(l *topictest.Log, off uint64) {
	b, i := l.At(off)
	l.Topics.DeleteEntry(l.Topic, b, i)
}

func TestEveryTransitionIsSavedAndChangesTheVersion(t *testing.T) {
	for name, change := range map[string]func(*topictest.Log){
		"publish":   func(l *topictest.Log) { l.Publish(topic.Message{Key: 3}) },
		"duplicate": func(l *topictest.Log) { l.Topics.FinishPublish(l.Topic, 0) },
		"delete":    func(l *topictest.Log) { deleteAt(l, 1) },
		"purge":     func(l *topictest.Log) { l.Topics.Purge(l.Topic) },
		"rename":    func(l *topictest.Log) { l.Topics.Rename(l.Topic, "u") },
		"configure": func(l *topictest.Log) { l.Topics.Configure(l.Topic, &proto.TopicSettings{DepthMax: 9}) },
		"expire":    func(l *topictest.Log) { l.Topics.Expire(l.Topic, kv.Expiry{At: 1 << 30, Wall: 1 << 41}) },
		"set ID":    func(l *topictest.Log) { l.Topics.SetID(l.Topic, &proto.StreamSetID{ID: proto.StreamIDMax}) },
	} {
		t.Run(name, func(t *testing.T) {
			l := topictest.New(t)
			l.Publish(make([]topic.Message, 3)...)
			l.Topics.MarkStreamed(l.Topic)
			l.Reload()
			index := l.Store.Index
			change(l)
			l.Want("version", l.Topic.Version(), index)
			l.Want("reloaded topic", l.Reload().ByInc[l.Topic.Inc].AppendHash(nil), l.Topic.AppendHash(nil))
		})
	}
}

func TestLengthOmitsExpiredAndRemovedMessages(t *testing.T) {
	l := topictest.New(t)
	l.Publish(topic.Message{Retention: 60}, topic.Message{Retention: 1}, topic.Message{}, topic.Message{})
	l.Want("at first", length(l), 4)
	l.Advance(time.Second)
	l.Want("after an expiry out of order", length(l), 3)
	deleteAt(l, 2)
	l.Want("after a deletion", length(l), 2)
	l.Topics.Purge(l.Topic)
	l.Want("after a purge", length(l), 0)
}

func TestDeletingTheFirstMessageFreesTheBitmap(t *testing.T) {
	l := topictest.New(t)
	l.Publish(make([]topic.Message, 4)...)
	deleteAt(l, 2)
	deleteAt(l, 1)
	l.Want("first offset and marks", []uint64{l.Topic.First(), l.Topic.Marked()}, "[0 2]")
	deleteAt(l, 0)
	l.Want("first offset and marks", []uint64{l.Topic.First(), l.Topic.Marked()}, "[3 0]")
	l.Want("highest deleted ID", l.Topic.MaxDeleted().Seq, 2)
}

func TestDeletedTopicIsNotLoaded(t *testing.T) {
	l := topictest.New(t)
	l.Topics.Create("u")
	l.Reload()
	l.Topics.Delete(l.Topic)
	l.Want("topics", order.SortedKeys(l.Reload().ByName), "[u]")
}

func TestCloneDoesNotChangeItsSource(t *testing.T) {
	l := topictest.New(t)
	l.Publish(make([]topic.Message, 4)...)
	deleteAt(l, 1)
	before := l.Topic.AppendHash(nil)
	clones := &topic.Set{Store: l.Store}
	clones.InitCopy(l.Topics)
	clone, err := clones.Clone(l.Topics, l.Topic)
	l.Must(err)
	b, i := l.At(2)
	clones.DeleteEntry(clone, b, i)
	l.Want("marks of the clone", clone.Marked(), 2)
	l.Want("source", l.Topic.AppendHash(nil), before)
}

func TestOnlyRetainedDeadLettersKeepACopy(t *testing.T) {
	l := topictest.New(t)
	l.Publish(make([]topic.Message, 4)...)
	l.Topics.NoteCopy(l.Topic, 1, 0)
	l.Topics.NoteCopy(l.Topic, 2, 77)
	deleteAt(l, 3)
	const retained = 0b1011
	l.Topic.ReviewCopies(func(uint64) uint64 { return retained })
	for off := range uint64(4) {
		l.Want("awaits a copy", l.Topic.AwaitsCopy(off), off == 0)
	}
	l.Want("obsolete", l.Topics.ReleaseCopies(l.Topic, 0, retained), 0b0100)
	l.Want("kept uploads", len(l.Topics.KeptUploads), 0)
}
