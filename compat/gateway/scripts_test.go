package gateway

import (
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// TestParkedAmongMany looks for one of many dead letters: no script reads the entries of the others, and the answer is there at once all the same.
func TestParkedAmongMany(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr(), Mode: Single}})
	keys := keysOf("t", "g")
	r.Do("EVAL", `redis.call('XGROUP', 'CREATE', KEYS[1], 'g', '0', 'MKSTREAM')
		for i = 1, 2500 do
			local id = redis.call('XADD', KEYS[1], i .. '-1', 'body', 'x', 'content-type', 'text/plain')
			redis.call('HSET', KEYS[2], id, '2 1 0 0 0 ')
			redis.call('ZADD', KEYS[3], i, id)
			redis.call('HSET', KEYS[4], id, i == 2400 and 'rare' or 'common')
		end`, "4", keys[0], keys[6], keys[8], keys[9])
	r.Do("CONFIG", "RESETSTAT")
	got := a.status(200, a.call("GET", "/v1/topics/t/groups/g/parked?error=rare", ""))
	if strings.Count(got.body, `"messageId"`) != 1 || !strings.Contains(got.body, `"next":0`) {
		t.Errorf("listed %s", got.body)
	}
	if stats := r.Do("INFO", "commandstats"); !strings.Contains(stats, "cmdstat_xrange:calls=1,") {
		t.Errorf("entries were read for those that are not meant:\n%s", stats)
	}
	id, _ := parseID("2000-1")
	drop := &proto.Parked{Topic: "t", Group: "g", Op: proto.Drop, Max: 1, Filter: proto.ParkedFilter{IDs: []proto.MessageID{id.message()}}}
	if reply, err := a.g.changeParked(t.Context(), drop); err != nil || reply.Count != 1 || reply.Next != 0 {
		t.Errorf("one that is named: %+v, %v", reply, err)
	}
	got = a.status(200, a.call("POST", "/v1/topics/t/groups/g/parked/drop", `{"all":true}`, "Content-Type", "application/json"))
	if !strings.Contains(got.body, `"count":2499`) {
		t.Errorf("dropped %s", got.body)
	}
}

// TestBehindOtherDeployments looks at a message, and receives it, that stands behind more of other deployments than one script passes.
func TestBehindOtherDeployments(t *testing.T) {
	testenv.Integration(t)
	a := open(t, Options{Target: Target{Addr: redistest.Start(t).Addr(), Mode: Single}})
	for range 2 {
		a.send("t", strings.Repeat("x", 700_000), "Vqs-Deployment-Id", "old")
	}
	a.send("t", "x", "Vqs-Deployment-Id", "new")
	long, err := a.g.evalGroup(t.Context(), a.g.up.current.Load().Client, scriptPeek, "t", "g", []string{"1", "new", ""}).ToArray()
	if err != nil || len(long) != 2 {
		t.Fatalf("a look: %v, %v", long, err)
	}
	if cursor, err := long[1].ToString(); err != nil || cursor == "" {
		t.Errorf("one script has read all entries of the other deployment: place %q, %v", cursor, err)
	}
	a.one("t", "g", "x", "Vqs-Deployment-Id", "new", "Vqs-Visibility-Timeout-Seconds", "0")
	a.one("t", "g", "x", "Vqs-Deployment-Id", "new")
}
