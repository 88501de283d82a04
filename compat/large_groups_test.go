package compat

import (
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
)

// Each command follows a change that takes a log entry for every 25,000 pending entries. It must not do those steps in its own entry.
func TestCommandsWaitForTheStepsOfALargeGroup(t *testing.T) {
	testenv.Bulk(t)
	s, addr := nodeServer(t)
	node, c := s.backend, dial(t, addr)
	c.want("XGROUP CREATE s g 0 MKSTREAM", "+OK")
	for range 20 {
		c.wantScript(`for i=1,10000 do redis.call('xadd','s','*','f','v') end`, "$-1")
	}
	readAll := func() {
		for range 20 {
			c.wantScript(`redis.call('xreadgroup','group','g','c','count',10000,'streams','s','>')`, "$-1")
		}
	}
	takesSteps := func(name string, action func()) {
		before := node.Status().AppliedIndex
		action()
		if entries := node.Status().AppliedIndex - before; entries < 8 {
			t.Errorf("%s ended after %d log entries", name, entries)
		}
	}
	for command, reply := range map[string]string{
		"XREADGROUP GROUP g c COUNT 1 STREAMS s >":         "*1|",
		"XREADGROUP GROUP g c COUNT 1 BLOCK 1 STREAMS s >": "*1|",
		"XAUTOCLAIM s g d 0 0 JUSTID":                      "*3|$3|0-0|*0|*0",
		"XCLAIM s g d 1000 1-1":                            "*0",
	} {
		readAll()
		takesSteps(command, func() {
			seek := &proto.GroupSet{Topic: "s", Group: "g", Seek: true}
			if _, err := node.Propose(t.Context(), raft.Proposal{Command: seek.AppendTo(nil)}); err != nil {
				t.Fatal(err)
			}
			c.raw(string(encodeCommand(strings.Fields(command)...)))
			if got := c.reply(); !strings.HasPrefix(got, reply) {
				t.Errorf("%s: %s, want %s", command, got, reply)
			}
		})
	}
	readAll()
	takesSteps("DELCONSUMER", func() { c.want("XGROUP DELCONSUMER s g c", ":200000") })
	c.want("XGROUP CREATECONSUMER s g c", ":1")
}
