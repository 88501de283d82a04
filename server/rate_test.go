package server

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/wire"
)

// The limit holds across nodes and a change of leader, and the virtual clock refills it.
func TestRateAcrossLeaders(t *testing.T) {
	nodes := nodetest.Start(t, 3)
	var bases []string
	for _, n := range nodes {
		_, base := start(t, Options{Backend: n, VirtualClock: true})
		bases = append(bases, base)
	}
	m := manager{t, bases[0]}
	m.do(200, "PUT", "/v1/topics/t/groups/g", `{"settings":{"rate":"1/h","burst":2}}`, nil)
	m.do(200, "PUT", "/v1/topics/t/groups/keyed", `{"settings":{"keyRate":"1/h"}}`, nil)
	var last string
	for _, body := range []string{"a1", "a2", "b1", "a3"} {
		last = sendMessage(t, bases[0], "t", []byte(body), wire.HeaderKey, body[:1])
	}
	receive := func(base, want, wantKeyed string) {
		t.Helper()
		if got, keyed := bodiesOf(t, base, "t", "g"), bodiesOf(t, base, "t", "keyed"); got != want || keyed != wantKeyed {
			t.Errorf("received %q and %q, want %q and %q", got, keyed, want, wantKeyed)
		}
	}
	receive(bases[1], "a1 a2", "a1 b1")
	term := nodes[0].Status().Term
	waitFor(t, func() bool { return nodes[0].TransferLeadership(t.Context(), "") == nil })
	waitFor(t, func() bool { st := nodes[0].Status(); return st.Term > term && st.Leader != "" })
	for _, base := range bases {
		receive(base, "", "")
		for _, group := range []string{"g", "keyed"} {
			r := call(t, "POST", base+"/api/v3/topic/t/consumer/"+group+"/id/"+last, nil, "Accept", wire.MediaNDJSON)
			expect(t, r, 429, "delivery_rate_limit")
			if after, _ := strconv.Atoi(r.header.Get("Retry-After")); after < 3000 || after > 3600 {
				t.Errorf("%s: Retry-After is %d", group, after)
			}
			if g := (manager{t, base}).group("t", group); !g.RateLimited {
				t.Errorf("group %+v", g)
			}
		}
	}
	m.advance(time.Hour)
	receive(bases[2], "b1", "a2 b1")
	m.do(200, "PATCH", "/v1/topics/t/groups/g", `{"rate":""}`, nil)
	receive(bases[0], "a3 a1 a2", "")
}

// Waiting for a token takes no log entries.
func TestRateWakesLongPoll(t *testing.T) {
	node := newNode(t)
	_, base := start(t, Options{Backend: node})
	m := manager{t, base}
	for _, bad := range []string{`"100"`, `100`, `"0/s"`, `"1.5/s"`, `"1000001/s"`} {
		r := call(t, "PUT", base+"/v1/topics/t/groups/g", []byte(`{"settings":{"rate":`+bad+`}}`))
		expect(t, r, 400, "invalid_body")
		if !strings.Contains(string(r.body), "100/s") {
			t.Errorf("%s: the error has no example: %v", bad, r)
		}
	}
	m.do(200, "PUT", "/v1/topics/t/groups/g", `{"settings":{"rate":"20/s"}}`, nil)
	const messages = 5
	for i := range messages {
		sendMessage(t, base, "t", fmt.Append(nil, i))
	}
	before := node.Status().AppliedIndex
	for i := range messages {
		if got := bodiesOf(t, base, "t", "g", wire.HeaderWait, "60", wire.HeaderVisibility, "3600"); got != strconv.Itoa(i) {
			t.Fatalf("long poll %d received %q", i, got)
		}
	}
	if entries := node.Status().AppliedIndex - before; entries > 2*messages {
		t.Errorf("%d log entries for %d deliveries", entries, messages)
	}
}
