package clientcmd

import (
	"encoding/json"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/server/wire"
)

func TestManageCommands(t *testing.T) {
	c := terminal{t, startNode(t)}
	expect := func(want int, args ...string) string {
		t.Helper()
		code, out, stderr := c.run(args...)
		if code != want {
			t.Fatalf("%q: exit %d, want %d: %s%s", args, code, want, out, stderr)
		}
		return out
	}
	contains := func(out string, words ...string) {
		t.Helper()
		for _, w := range words {
			if !strings.Contains(out, w) {
				t.Errorf("no %q in:\n%s", w, out)
			}
		}
	}
	contains(expect(cli.ExitOK, "topic", "create", "orders", "--retention", "2h", "--retention-max", "7d"), "settings.retentionDefaultSeconds  7200")
	expect(cli.ExitUsage, "topic", "set", "orders")
	expect(cli.ExitUsage, "topic", "set", "orders", "--retention", "1500ms")
	expect(cli.ExitUsage, "topic", "set", "orders", "--retention", "1s")
	expect(cli.ExitNotFound, "topic", "set", "none", "--retention", "1h")
	contains(expect(cli.ExitOK, "topic", "set", "orders", "--depth-max", "100"), "7200", "100")
	contains(expect(cli.ExitOK, "topic", "pause", "orders"), "settings.paused                   true")
	contains(expect(cli.ExitOK, "topic", "list"), "orders", "paused")
	expect(cli.ExitOK, "topic", "resume", "orders")
	contains(expect(cli.ExitOK, "topic", "create", "a/b \x1b[2J"), `"a/b \x1b[2J"`)
	var topic wire.Topic
	if err := json.Unmarshal([]byte(expect(cli.ExitOK, "topic", "show", "a/b \x1b[2J", "-o", "json")), &topic); err != nil || topic.Name != "a/b \x1b[2J" {
		t.Errorf("%+v, %v", topic, err)
	}

	contains(expect(cli.ExitOK, "group", "create", "orders", "billing", "--max-deliveries", "1", "--park"), "settings.maxDeliveries", "settings.park")
	id := strings.TrimSpace(expect(cli.ExitOK, "send", "orders", "hello", "--header", "x-customer: 17"))
	id, _, _ = strings.Cut(id, " ")
	expect(cli.ExitOK, "receive", "orders", "--group", "billing")
	contains(expect(cli.ExitOK, "message", "list", "orders", "--group", "billing", "--state", "leased"), "hello", "5 bytes")
	contains(expect(cli.ExitOK, "message", "list", "orders", "--header", "x-customer=17"), "hello")
	contains(expect(cli.ExitOK, "message", "list", "orders", "--text", "ell"), "hello")
	if out := expect(cli.ExitOK, "message", "list", "orders", "--text", "Hello"); strings.Contains(out, "hello") {
		t.Errorf("--text Hello lists %q", out)
	}
	contains(expect(cli.ExitOK, "message", "list", "orders", "--header", "x-customer: 17"), "hello")
	if out := expect(cli.ExitOK, "message", "list", "orders", "--header", "x-customer=18"); out != "" {
		t.Errorf("found %q", out)
	}
	bill, _, _ := strings.Cut(strings.TrimSpace(expect(cli.ExitOK, "send", "bills", `{"to": "C:\\"}`)), " ")
	contains(expect(cli.ExitOK, "message", "list", "bills"), `{"to": "C:\\\\"}`) // readable as it is but for what needs escapes
	expect(cli.ExitUsage, "message", "list", "orders", "--state", "leased")
	expect(cli.ExitUsage, "message", "list", "orders", "--since", "yesterday")
	contains(expect(cli.ExitOK, "message", "show", "orders", id, "--verify"), id, "billing", "leased", "crc32c", "yes")
	expect(cli.ExitOK, "receive", "bills", "--group", "g", "--exec", "exit 0")
	contains(expect(cli.ExitOK, "message", "show", "bills", bill), "acknowledged  1", "127.0.0.1")
	expect(cli.ExitNotFound, "message", "show", "orders", "none")
	contains(expect(cli.ExitOK, "group", "show", "orders", "billing"), "inflight", "rates.drainPerSecond")
	contains(expect(cli.ExitOK, "group", "list", "orders"), "billing", "INFLIGHT")
	expect(cli.ExitUsage, "group", "seek", "orders", "billing")
	expect(cli.ExitUsage, "group", "seek", "orders", "billing", "--at", "middle")
	expect(cli.ExitUsage, "group", "seek", "orders", "billing", "--at", "end", "--time", "1h")
	expect(cli.ExitOK, "group", "seek", "orders", "billing", "--time", "1h")
	expect(cli.ExitOK, "group", "seek", "orders", "billing", "--message", id)
	var got struct {
		ReceiptHandle string `json:"receiptHandle"`
	}
	if err := json.Unmarshal([]byte(expect(cli.ExitOK, "receive", "orders", "--group", "billing", "-o", "json")), &got); err != nil {
		t.Fatal(err)
	}
	expect(cli.ExitOK, "release", "orders", "--group", "billing", got.ReceiptHandle, "--reason", "no stock")
	clitest.Await(t, "the message to be parked", func() bool {
		return strings.Contains(expect(cli.ExitOK, "parked", "list", "orders", "billing"), "no stock")
	})
	expect(cli.ExitUsage, "parked", "redrive", "orders", "billing")
	contains(expect(cli.ExitOK, "parked", "redrive", "orders", "billing", "--all", "--dry-run"), "1 would be redriven")
	contains(expect(cli.ExitOK, "parked", "redrive", "orders", "billing", id, "--rate", "10"), "1 redriven")
	contains(expect(cli.ExitOK, "parked", "drop", "orders", "billing", "--all"), "0 dropped")
	expect(cli.ExitOK, "group", "create", "orders", "mail", "--max-deliveries", "1", "--park")
	expect(cli.ExitFailure, "receive", "orders", "--group", "mail", "--max", "0", "--exec", "exit 3")
	clitest.Await(t, "the message to be parked", func() bool {
		return strings.Contains(expect(cli.ExitOK, "parked", "list", "orders", "mail"), "exit status 3")
	})
	delayed := strings.TrimSpace(expect(cli.ExitOK, "send", "orders", "later", "--delay", "1h"))
	expect(cli.ExitUsage, "message", "move", "orders", delayed) // without a time nothing is moved
	contains(expect(cli.ExitOK, "message", "show", "orders", delayed), "delayed")
	expect(cli.ExitUsage, "message", "move", "orders", delayed, "--delay", "170h")
	expect(cli.ExitOK, "message", "move", "orders", delayed, "--delay", "0s")
	expect(cli.ExitOK, "group", "pause", "orders", "mail")
	if why := c.fails(cli.ExitOK, "receive", "orders", "--group", "mail"); !strings.Contains(why, "tercet group resume orders mail") {
		t.Errorf("a paused group gives nothing, and the command says %q", why)
	}
	expect(cli.ExitUsage, "topic", "purge", "orders")
	expect(cli.ExitUsage, "topic", "purge", "orders", "--confirm", "order")
	expect(cli.ExitOK, "topic", "purge", "orders", "--confirm", "orders")
	expect(cli.ExitUsage, "group", "delete", "orders", "billing")
	expect(cli.ExitOK, "group", "delete", "orders", "billing", "--confirm", "billing")
	expect(cli.ExitOK, "topic", "delete", "orders", "--confirm", "orders")
	expect(cli.ExitNotFound, "topic", "show", "orders")
}
