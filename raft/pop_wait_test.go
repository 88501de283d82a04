package raft

import (
	"context"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// While a zone that stays in the in-sync set is silent, pops are acknowledged by a majority, and no other write is.
func TestOnlyPopsPassASilentZone(t *testing.T) {
	w := newNetwork(t)
	c := ruled(t, func(cfg *Config) {
		w.use(cfg)
		cfg.ZoneTimeout = time.Hour
	})
	call := func(line string) []byte { return callOf(line).AppendTo(nil) }
	for _, line := range []string{"rpush list 1 2 3 4 5 6 7 8 9 10 11 12 13 14", "zadd sorted 1 a 2 b", "sadd set a b", "hset hash a 1 b 2"} {
		must(t, c.node("n1"), Proposal{Command: call(line)})
	}
	w.hold(around("n3")...)
	others := [][]byte{
		call("rpush other x"), call("lmove list other left left"), call("hdel hash a"), call("lrem list 1 14"),
		popCommand("blmove list other left left 0"),
		(&proto.Exec{Ops: []proto.ExecOp{{Command: callOf("lpop list")}}}).AppendTo(nil),
	}
	ctx, cancel := context.WithCancel(testContext(t))
	defer cancel()
	results := make(chan Reply, len(others))
	for _, command := range others {
		go func() {
			r, _ := c.node("n1").Propose(ctx, Proposal{Command: command})
			results <- r
		}()
	}
	c.eventually("the other writes to wait", func() bool { return c.node("n1").replica.Service.AwaitingZones() == len(others) })
	for _, via := range []string{"n1", "n2"} {
		for _, pop := range [][]byte{call("lpop list"), call("zpopmin sorted"), call("spop set"), popCommand("brpop list 0")} {
			if r := must(t, c.node(via), Proposal{Command: pop}); r.Zones != 2 {
				t.Errorf("%q through %s is in %d zones", pop, via, r.Zones)
			}
		}
	}
	if len(results) > 0 {
		t.Fatalf("another write was acknowledged: %+v", <-results)
	}
	w.hold()
	for range others {
		if r := <-results; r.Code != errs.OK || r.Zones != 3 {
			t.Errorf("another write: %v in %d zones", r.Code, r.Zones)
		}
	}
}
