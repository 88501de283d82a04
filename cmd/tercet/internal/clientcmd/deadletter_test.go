package clientcmd

import (
	"encoding/json"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/server/node"
	"tercet.dev/tercet/server/wire"
)

func TestRejectedMessageCausesANotice(t *testing.T) {
	n, err := node.Start(t.Context(), node.Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	c, user := terminal{t: t, url: n.URL()}, newJob(t, n.URL())
	reject := func(want string) {
		var m wire.Message
		if err := json.Unmarshal([]byte(c.must("receive", "orders", "--group", "g", "-o", "json")), &m); err != nil {
			t.Fatal(err)
		}
		user.run(0, "release orders --group g --reject --reason declined -- "+m.ReceiptHandle, want)
	}
	user.run(0, "send orders first")
	user.run(0, "group create orders g --park=false")
	reject("ordinary failure")
	user.run(0, "group set orders g --park=default --dead-letter-topic failed")
	reject("rejected")
	user.run(0, "receive failed --wait 20s --ack", `"reason":"rejected","error":"declined","deliveries":2`)

	user.run(0, "send orders second")
	user.run(cli.ExitFailure, "receive orders --group g --exec false --reject-status 1", "rejected")
	user.run(0, "receive failed --wait 20s --ack", `"error":"exit status 1"`)

	if reply := valkeyReply(t, n, "TERCET SETGROUP orders g PARK no"); !strings.Contains(reply, "deadLetterTopic") {
		t.Error(reply)
	}
}

func TestSettingDeadLetterTopic(t *testing.T) {
	root := newJob(t, wholeNode(t).url)
	root = root.with("TERCET_TOKEN", root.run(0, "token create root --scope admin,publish,receive --allow-open-valkey"))
	apply := "apply -f " + clitest.File(t, "source: shop\ngroups: [{topic: orders, name: g, park: true, deadLetterTopic: failed}]")
	root.run(0, "group create orders g")
	reader := root.with("TERCET_TOKEN", root.run(0, "token create reader --scope admin,receive --scope publish:orders"))
	writer := root.with("TERCET_TOKEN", root.run(0, "token create writer --scope admin,publish --scope receive:failed"))
	const flags = " --park --dead-letter-topic failed"
	for _, command := range []string{apply, "group set orders g" + flags, "group create orders new" + flags} {
		reader.run(cli.ExitFailure, command, "publish for topic failed")
		writer.run(cli.ExitFailure, command, "receive for topic orders")
	}
	root.run(0, apply)
	writer.run(0, "group set orders g --max-deliveries 3")

	root.with("TERCET_PREVIEW", "pr-1").run(0, apply)
	root.run(0, "group show preview__pr-1__orders g", "preview__pr-1__failed")
	for command, want := range map[string]string{
		"orders g --park=false":               "cannot be combined with park: false",
		"orders g --dead-letter-topic orders": "must differ",
		"orders g --dead-letter-topic a,":     "a topic name",
		"preview__pr-1__orders g" + flags:     "must start with preview__pr-1__",
	} {
		root.run(cli.ExitUsage, "group set "+command, want)
	}
	applyValue := func(value string) string {
		return "apply -f " + clitest.File(t, "source: shop\ngroups: [{topic: orders, name: g, park: true, deadLetterTopic: "+value+"}]")
	}
	root.run(cli.ExitUsage, applyValue("true"), "expected a topic name")
	for _, off := range []string{"false", "0"} {
		root.run(0, applyValue(off))
		if shown := root.run(0, "group show orders g -o json"); !strings.Contains(shown, `"deadLetterTopic":""`) {
			t.Errorf("after %s: %s", off, shown)
		}
		root.run(0, apply)
	}
	writer.run(0, "group set orders g --park=false --dead-letter-topic=")
}
