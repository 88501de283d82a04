package compat

import (
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine"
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
		before, began := node.Status().AppliedIndex, time.Now()
		action()
		gaveUp := strings.HasPrefix(name, "EVAL") && time.Since(began) > 2*time.Second // a script waits no longer
		if entries := node.Status().AppliedIndex - before; entries < 8 && !gaveUp {
			t.Errorf("%s ended after %d log entries", name, entries)
		}
	}
	for _, pipeline := range [][][2]string{
		{{"XREADGROUP GROUP g c COUNT 1 STREAMS s >", "*1|"}, {"PING", "+PONG"}},
		{{"XAUTOCLAIM s g d 0 0 JUSTID", "*3|$3|0-0|*0|*0"}, {"PING", "+PONG"}},
		{{"MULTI", "+OK"}, {"XNACK s g FAIL IDS 1 1-1", "+QUEUED"}, {"EXEC", "*1|:0"}},
		{{"EVAL return#redis.call('xreadgroup','group','g','c','count',1,'streams',KEYS[1],'>') 1 s", ":1"}},
	} {
		readAll()
		takesSteps(pipeline[0][0], func() {
			seek := &engine.GroupSet{Topic: "s", Group: "g", Seek: true}
			if _, err := node.Propose(t.Context(), raft.Proposal{Command: seek.AppendTo(nil)}); err != nil {
				t.Fatal(err)
			}
			var input []byte
			for _, step := range pipeline {
				input = append(input, encodeCommand(strings.Fields(step[0])...)...)
			}
			c.raw(string(input))
			for _, step := range pipeline {
				if got := c.reply(); !strings.HasPrefix(got, step[1]) {
					t.Errorf("%s: %s, want %s", step[0], got, step[1])
				}
			}
		})
	}
	readAll()
	takesSteps("DELCONSUMER", func() { c.want("XGROUP DELCONSUMER s g c", ":200000") })
	c.want("XGROUP CREATECONSUMER s g c", ":1")
}
