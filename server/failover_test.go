package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/wire"
)

// TestByIDAcrossLeaders (decision 20): a delayed message and a duplicate are found by their IDs, through every node and before
// and after changes of the leader: before the message is due, from then on, and when the duplicate's original has expired.
func TestByIDAcrossLeaders(t *testing.T) {
	nodes := nodetest.Start(t, 3)
	var bases []string
	for _, n := range nodes {
		_, base := start(t, Options{Backend: n, VirtualClock: true})
		bases = append(bases, base)
	}
	m := manager{t, bases[0]}
	const delay, life = 2 * time.Minute, 3 * time.Minute
	delayed := sendMessage(t, bases[1], "t", []byte("later"), wire.HeaderDelay, "120")
	original := sendMessage(t, bases[2], "t", []byte("once"), wire.HeaderIdempotencyKey, "k", wire.HeaderRetention, "180")
	duplicate := sendMessage(t, bases[0], "t", []byte("once"), wire.HeaderIdempotencyKey, "k", wire.HeaderRetention, "180")
	if duplicate == original {
		t.Fatal("a duplicate has its original's ID")
	}
	groups := 0
	byID := func(base, id string) reply {
		t.Helper()
		groups++
		return call(t, "POST", fmt.Sprintf("%s/api/v3/topic/t/consumer/g%d/id/%s", base, groups, id), nil, "Accept", wire.MediaNDJSON)
	}
	// look asks through every node, has another one lead, and asks again.
	look := func(check func(base string)) {
		t.Helper()
		for _, base := range bases {
			check(base)
		}
		before := nodes[0].Status().Term
		// Refused while the others were not heard for a moment, or are too slow to take over.
		waitFor(t, func() bool { return nodes[0].TransferLeadership(t.Context(), "") == nil })
		waitFor(t, func() bool { st := nodes[0].Status(); return st.Term > before && st.Leader != "" })
		for _, base := range bases {
			check(base)
		}
	}
	duplicated := func(base string) {
		t.Helper()
		r := byID(base, duplicate)
		expect(t, r, 409, "duplicate")
		if !strings.Contains(string(r.body), `"originalMessageId":"`+original+`"`) {
			t.Errorf("the duplicate leads to %s", r.body)
		}
	}
	look(func(base string) {
		expect(t, byID(base, delayed), 409, "not_yet_visible")
		duplicated(base)
	})
	m.advance(delay)
	look(func(base string) {
		r := byID(base, delayed)
		expect(t, r, 200, "")
		if !strings.Contains(string(r.body), `"messageId":"`+delayed+`"`) {
			t.Errorf("the delayed message is now %s", r.body)
		}
		duplicated(base)
	})
	m.advance(life - delay)
	look(func(base string) {
		expect(t, byID(base, delayed), 200, "")
		expect(t, byID(base, duplicate), 404, "message_not_found")
	})
}
