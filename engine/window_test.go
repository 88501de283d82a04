package engine

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
)

func TestCatchUpWithAWindowForEachTopic(t *testing.T) {
	from, to := openTest(t, Options{}), openTest(t, Options{indexBytes: -1})
	defer from.close()
	defer to.close()
	from.apply(&Init{ClusterID: "c", Level: feature.Max}, &Document{Table: "d", Key: "k", Value: []byte("{}")})
	for i := range 20 {
		name := fmt.Sprint("t", i%5)
		m := keyedMessage(HeaderKey, fmt.Sprint(i))
		from.apply(&GroupSet{Topic: name, Group: "g", Create: true, Settings: &GroupSettings{Fair: true}}, &Publish{Topic: name, Messages: []NewMessage{m, m}},
			&Receive{Topic: name, Group: "g", Max: 1, Visibility: time.Minute})
	}
	mustCatchUp(t, from, to)
	_, want, _ := from.e.FullHash()
	if _, got, err := to.e.FullHash(); got != want || err != nil {
		t.Errorf("the states differ: %v", err)
	}
}
