package proposal

import (
	"testing"

	"tercet.dev/tercet/engine"
)

func TestOnlyConsumersWaitForJustAMajority(t *testing.T) {
	destroy, ack := &engine.StreamGroup{Op: engine.GroupDestroy, Key: "k", Group: "g"}, &engine.StreamAck{Key: "k", Group: "g"}
	for want, commands := range map[Require][]engine.Command{
		InSyncZones: {
			&engine.Document{Table: "acl", Key: "alice"}, &engine.TopicSet{Topic: "k"}, &engine.GroupSet{Topic: "k", Group: "g"},
			&engine.TopicDelete{Topic: "k"}, &engine.GroupDelete{Topic: "k", Group: "g"}, &engine.Purge{Topic: "k"},
			destroy, &engine.StreamGroup{Op: engine.GroupSetID, Key: "k", Group: "g"},
			&engine.Exec{Ops: []engine.ExecOp{{Command: ack}, {Command: destroy}}},
		},
		Majority: {ack, &engine.Exec{Ops: []engine.ExecOp{{Command: ack}}}},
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
