//go:build integration

package cells

import (
	"strings"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestNoChangeRefillsARate(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.ok("PUT /v1/topics/t", `{"dropAcknowledged":true}`)
	root.ok("PUT /v1/topics/t/groups/g", `{"settings":{"rate":"1/h"}}`)
	root.publish("t", "a")
	equal(t, "at first", root.consume("t", "g"), "a")
	root.move("t", 1)
	root.publish("t", "b")
	root.publish("t", "c")
	equal(t, "after a move", root.consume("t", "g"), "")
	in.until("the empty cell to be kept", func() error {
		return differs(strings.Contains(root.ok("GET /v1/cells", "").body, "the rate of group g"), true)
	})
	in.restart(1)
	equal(t, "after a restart of the home cell", root.consume("t", "g"), "")
	root.advance(1)
	equal(t, "after an hour", root.consume("t", "g"), "b")
	root.awaitDrained("t")
	equal(t, "in one cell", root.consume("t", "g"), "")
}

func TestKeysMoveOnlyWithFullBuckets(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.ok("PUT /v1/topics/t/groups/g", `{"settings":{"keyRate":"1/h"}}`)
	root.publish("t", "a", wire.HeaderKey, "k")
	root.consume("t", "g")
	root.refuses("precondition", "POST /v1/topics/t/move", `{"cell":1}`)
	root.advance(1)
	root.move("t", 1)
}
