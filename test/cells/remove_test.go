//go:build integration

package cells

import (
	"regexp"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestHintsOfARefusedRemovalLoseNoMessage(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	root.ok("PUT /v1/topics/t/groups/g", "{}")
	root.ok("POST /v1/topics/t/spread", "")
	root.ok("POST /v1/topics/t/pin", "")
	root.publish("t", "unread")
	hint := func() string { return parse[wire.Error](root.do("POST /v1/cells/1/remove", "")).Hint }

	in.Kill(in.at(1).Node)
	root.awaitUp(1)
	contains(t, hint(), "must be up")
	in.Start(in.at(1).Node)
	in.awaitAll()
	commands := regexp.MustCompile(`tercet ([^;]+)`).FindAllStringSubmatch(hint(), -1)
	equal(t, "commands in the hint", len(commands), 2)
	for _, command := range commands {
		root.cli("", command[1])
	}
	root.cli("", "cell remove 1")
	equal(t, "messages", root.consume("t", "g"), "unread")
}
