package stream

import (
	"tercet.dev/tercet/engine/internal/groups/consumer"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// notifyAdds sends the events of merged XADDs, which trim only once, as if each had run alone.
func notifyAdds(sh *shard.Shard, topic string, c *proto.Trim, added, trimmed uint64) {
	if !sh.Keyspace.Events().Sends(keyevent.Stream) {
		return
	}
	for i := range max(added, 1) { // a delayed entry is not added yet, but its command can trim
		if added > 0 {
			sh.Keyspace.NotifyStream("xadd", topic)
		}
		trims := i == 0
		if c.By == proto.TrimMaxLen && !c.Approx {
			trims = added-i <= trimmed
		}
		if trims && trimmed > 0 {
			sh.Keyspace.NotifyStream("xtrim", topic)
		}
	}
}

// ensureConsumer is Groups.EnsureConsumer with the event of a new consumer.
func ensureConsumer(sh *shard.Shard, g *group.Group, name string) (*consumer.Consumer, errs.Code) {
	isNew := g.Consumers.Named(name) == nil
	k, code := g.Stream.EnsureConsumer(name)
	if isNew && code == errs.OK {
		sh.Keyspace.NotifyStream("xgroup-createconsumer", g.Topic.Name)
	}
	return k, code
}
