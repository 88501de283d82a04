package proposal

import (
	"testing"

	"tercet.dev/tercet/engine/proto"
)

func TestOnlyConsumersWaitForJustAMajority(t *testing.T) {
	destroy, ack := &proto.StreamGroup{Op: proto.GroupDestroy, Key: "k", Group: "g"}, &proto.StreamAck{Key: "k", Group: "g"}
	for want, commands := range map[Require][]proto.Command{
		InSyncZones: {
			&proto.Document{Table: "acl", Key: "alice"}, &proto.TopicSet{Topic: "k"}, &proto.GroupSet{Topic: "k", Group: "g"},
			&proto.TopicDelete{Topic: "k"}, &proto.GroupDelete{Topic: "k", Group: "g"}, &proto.Purge{Topic: "k"},
			destroy, &proto.StreamGroup{Op: proto.GroupSetID, Key: "k", Group: "g"},
			&proto.Exec{Ops: []proto.ExecOp{{Command: ack}, {Command: destroy}}},
		},
		Majority: {ack, &proto.Exec{Ops: []proto.ExecOp{{Command: ack}}}},
	} {
		for _, cmd := range commands {
			for _, publishes := range []Require{InSyncZones, AllZones} {
				c, err := NewCall(Proposal{Command: cmd.AppendTo(nil)}, publishes)
				if err != nil {
					t.Fatalf("%T: %v", cmd, err)
				}
				if c.first.Require != want {
					t.Errorf("%T has durability %d, want %d", cmd, c.first.Require, want)
				}
			}
		}
	}
}
