//go:build integration

package cells

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// reject rejects a message of group g. It returns its ID, and whether it became a dead letter.
func (n node) reject(topic string) (id string, parked bool) {
	c := n.NewClient()
	defer c.Close()
	ds, answer := c.Receive(n.in.t.Context(), harness.Receive{Topic: topic, Group: "g", Max: 1, Visibility: time.Minute})
	if len(ds) != 1 {
		n.in.t.Fatalf("receive at %s: %+v", n.ID, answer)
	}
	r := n.ok("PATCH /api/v3/topic/"+topic+"/consumer/g/lease/"+ds[0].Receipt,
		`{"visibilityTimeoutSeconds":0,"release":true,"reason":"no"}`, wire.HeaderReject, "1")
	return ds[0].ID, r.header.Get(wire.HeaderRejected) == "1"
}

func TestEachCellAnnouncesItsDeadLetters(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.ok("PUT /v1/topics/t/groups/g", `{"settings":{"park":true,"deadLetterTopic":"failed"}}`)
	root.ok("PUT /v1/topics/failed/groups/g", "{}")
	root.ok("POST /v1/topics/failed/spread", "{}")
	var ids []string
	for i := range 20 {
		if i == 10 {
			root.move("t", 1)
		}
		root.publish("t", fmt.Sprint(i))
		id, _ := in.at(i % 2).reject("t")
		ids = append(ids, id)
	}
	in.restart(1)
	for cell := range 2 {
		in.at(cell).advance(1)
		in.until("the marks", func() error {
			return differs(strings.Contains(in.at(cell).ok("GET /metrics", "").body, "tercet_dead_letter_notices_waiting 0"), true)
		})
	}
	in.until("the notices", func() error { return differs(root.group("failed", "g").Ready, 20) })
	notices := root.consume("failed", "g")
	for _, id := range ids {
		equal(t, "notices of "+id, strings.Count(notices, id), 1)
	}
}
