package gateway

import (
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
)

func TestRedriveFindsEveryExpiredLastLease(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	a := open(t, Options{Target: Target{Addr: r.Addr()}, MaxDeliveries: 1, Park: settings.On})
	publish := &proto.Publish{Topic: "t"}
	for range 100 {
		publish.Messages = append(publish.Messages, proto.NewMessage{Retention: time.Hour, Body: []byte("x")})
	}
	for range 35 {
		for _, c := range []proto.Command{publish, &proto.Receive{Topic: "t", Group: "g", Max: 100, Visibility: time.Minute}} {
			if _, err := a.g.Propose(t.Context(), raft.Proposal{Command: c.AppendTo(nil)}); err != nil {
				t.Fatal(err)
			}
		}
	}
	r.Do("EVAL", `for _, key in ipairs(KEYS) do
		for _, id in ipairs(redis.call('ZRANGE', key, 0, -1)) do redis.call('ZINCRBY', key, -61000, id) end
	end return 1`, "2", "{t}:tercet:group:g:leases", "{t}:tercet:group:g:next")
	for _, body := range []string{`{"all":true,"dryRun":true}`, `{"all":true}`} {
		if got := a.call("POST", "/v1/topics/t/groups/g/parked/redrive", body, "Content-Type", "application/json"); !strings.Contains(got.body, `"count":3500`) {
			t.Errorf("%s: %s", body, got.body)
		}
	}
}
