//go:build integration

package cells

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestLateGroupCountsWhatExpiredInACutOffCell(t *testing.T) {
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	root.ok("PUT /v1/topics/t", "{}")
	root.ok("POST /v1/topics/t/spread", "")
	brief := func(body string) { other.publish("t", body, "Vqs-Retention-Seconds", "3000") }
	brief("expired before any group")
	other.publish("t", "kept")
	brief("expired behind a live message")
	root.advance(1)
	brief("before the cut")
	const atEnd = `{"start":{"at":"end"}}`
	root.ok("PUT /v1/topics/t/groups/timely", atEnd) // which also reads the cell's position

	in.cut(0, 1)
	root.ok("PUT /v1/topics/t/groups/unconfirmed", "{}")
	endpoint := httptest.NewServer(http.NotFoundHandler())
	defer endpoint.Close()
	root.ok("POST /v1/subscriptions", `{"topic":"t*","consumerGroup":"pushed","url":"`+endpoint.URL+`"}`)
	root.awaitUp(1)
	other.awaitUp(1)
	root.ok("POST /api/v3/topic/t/consumer/implicit", "", "Accept", "multipart/mixed")
	root.ok("PUT /v1/topics/t/groups/end", atEnd)
	brief("after the cut")
	other.refuses("outcome_unknown", "POST /v1/clock/advance", `{"seconds":3600,"waitSeconds":0}`)
	in.Kill(other.Node) // so that no request is left in the network
	in.Partition(nil)
	in.Start(other.Node)
	in.awaitAll()
	for range 2 {
		for group, want := range map[string]string{
			"timely": "map[expired:1] 0", "end": "map[possibly_expired:1] 0", "unconfirmed": "map[possibly_expired:2] 1",
			"implicit": "map[possibly_expired:2] 1", "pushed": "map[possibly_expired:2] 1",
		} {
			root.ok("PATCH /v1/topics/t/groups/"+group, `{"maxDeliveries":9}`)
			g := root.group("t", group)
			equal(t, "losses and depth of "+group, fmt.Sprint(g.LostByReason, g.Depth), want)
		}
		in.restart(1)
	}
}

func TestEndOfAStoppedCellOutlivesARestartOfTheFirst(t *testing.T) {
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	const atEnd = `{"start":{"at":"end"}}`
	root.ok("PUT /v1/topics/t", "{}")
	root.move("t", 1)
	other.publish("t", "acknowledged", "Vqs-Retention-Seconds", "3000")
	equal(t, "messages", root.consume("t", "g"), "acknowledged")
	root.advance(1)
	other.publish("t", "old")
	root.ok("PUT /v1/topics/t/groups/timely", atEnd) // which also reads the cell's position
	in.Kill(other.Node)
	in.Kill(root.Node)
	in.Start(root.Node)
	root.awaitUp(1)
	root.ok("PUT /v1/topics/t/groups/end", atEnd)
	root.ok("PUT /v1/topics/t/groups/all", "{}")
	in.Start(other.Node)
	in.awaitAll()
	other.publish("t", "new")
	for group, want := range map[string]string{"end": "new", "all": "new old"} {
		equal(t, "messages of "+group, root.consume("t", group), want)
		equal(t, "losses of "+group, root.group("t", group).Lost, 0)
	}
}
