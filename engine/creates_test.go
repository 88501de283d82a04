package engine

import (
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

func TestOnlyManyDeploymentsCountAsCreation(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Init{ClusterID: "c", Level: feature.Max})
	l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Retention: time.Hour, Deployment: "unread"}}})
	receive := func(deployment string) *proto.Receive {
		return &proto.Receive{Topic: "t", Group: "g", Deployment: deployment, Max: 1, Visibility: time.Hour}
	}
	for i := range 300 {
		c := receive(strconv.Itoa(i))
		if creates := l.e.shard.CommandCreates(c); creates != (i == 0 || i >= 256) {
			t.Fatalf("deployment %d: creates is %t", i, creates)
		}
		l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Retention: time.Hour, Deployment: c.Deployment}}})
		l.do(c)
	}
	if l.e.shard.CommandCreates(receive("7")) || l.e.shard.CommandCreates(receive("")) {
		t.Error("a receive from an existing position counts")
	}
}
