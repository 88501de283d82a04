package engine

import (
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

func TestKeyCountIncludesUnindexedMessages(t *testing.T) {
	for _, keys := range []int{100, 50_000} {
		l := openBacklog(t, feature.Max, Options{}, proto.GroupSettings{})
		for range 50_000 / keys {
			l.publishKeys(keys, "")
		}
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{Ordered: true}})
		want(t, "some messages are not indexed", l.backlogGroup().Keys.LookAheadEnd() < 45_000, true)
		a, err := l.e.Query(proto.Query{Kind: proto.QueryGroupKeys, Topic: "t", Group: "g", Max: 20})
		if got := int(a.Next); err != nil || got < keys*95/100 || got > keys*105/100 {
			t.Errorf("estimated %d of %d keys: %v", got, keys, err)
		}
	}
}
