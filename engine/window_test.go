package engine

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

func TestCatchUpWithAWindowForEachTopic(t *testing.T) {
	from, to := openTest(t, Options{}), openTest(t, Options{indexBytes: -1})
	defer from.close()
	defer to.close()
	from.apply(&proto.Init{ClusterID: "c", Level: feature.Max}, &proto.Document{Table: "d", Key: "k", Value: []byte("{}")})
	for i := range 20 {
		name := fmt.Sprint("t", i%5)
		m := keyedMessage(proto.HeaderKey, fmt.Sprint(i))
		from.apply(&proto.GroupSet{Topic: name, Group: "g", Create: true, Settings: &proto.GroupSettings{Fair: true}}, &proto.Publish{Topic: name, Messages: []proto.NewMessage{m, m}},
			&proto.Receive{Topic: name, Group: "g", Max: 1, Visibility: time.Minute})
	}
	mustCatchUp(t, from, to)
	_, want, _ := from.e.FullHash()
	if _, got, err := to.e.FullHash(); got != want || err != nil {
		t.Errorf("the states differ: %v", err)
	}
}
