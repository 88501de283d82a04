package shard

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
)

const (
	// indexedBytes is the space of a message with a key of its own in a keyed group's index.
	indexedBytes = 100
	// smallIndex is the size up to which an index always fits.
	smallIndex = 256 << 10
)

// IndexGrowth returns 0 unless an encoded command gives a keyed group a backlog to index. It then returns the most bytes that this and all
// other keyed groups have yet to index.
func (sh *Shard) IndexGrowth(cmd []byte) (bytes int64) {
	if inner := seal.Inner(cmd); len(inner) > 0 {
		cmd = inner
	}
	switch c, _ := proto.DecodeCommand(cmd); c := c.(type) {
	case *proto.GroupSet:
		bytes = sh.newIndexBytes(c)
	case *proto.GroupOverride:
		bytes = sh.newIndexBytes(&proto.GroupSet{Topic: c.Topic, Group: c.Group, Settings: c.Settings})
	}
	if bytes <= smallIndex {
		return 0
	}
	for _, g := range sh.Groups.All {
		if g != nil && g.Keyed() {
			from := g.Cursors.Nearest()
			bytes += sh.indexBytes(g.Topic, from, g.Topic.Next()) - sh.indexBytes(g.Topic, from, g.Keys.LookAheadEnd())
		}
	}
	return bytes
}

func (sh *Shard) newIndexBytes(c *proto.GroupSet) int64 {
	t := sh.Topics.ByName[c.Topic]
	if t == nil {
		return 0
	}
	g := group.Of(t).ByName[c.Group]
	var before, after int64
	if g != nil {
		after = sh.indexBytes(t, g.Cursors.Nearest(), t.Next())
	}
	if g != nil && g.Keyed() {
		before = after
	} else if c.Settings == nil || !(&group.Group{Settings: *c.Settings}).Keyed() {
		return 0
	}
	if g == nil || c.Seek {
		if c.Start.Kind == proto.StartEnd {
			return 0
		}
		after = sh.indexBytes(t, 0, t.Next())
	}
	return after - before
}

func (sh *Shard) indexBytes(t *topic.Topic, from, to uint64) int64 {
	from = min(max(from, t.First(), t.Gone()), to)
	return indexedBytes * min(int64(to-from), int64(sh.Store.Config.LookAhead))
}
