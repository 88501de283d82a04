package clientcmd

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
)

// A delivery into which a message was coalesced is no error: it is repeated at once, and then acknowledged.
func TestReceiveRepeatsCoalescedDelivery(t *testing.T) {
	c := terminal{t, startNode(t)}
	for _, body := range []string{"one", "two"} {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, c.url+"/api/v3/topic/jobs", strings.NewReader(body))
		req.Header.Set(wire.HeaderConcurrencyKey, "k")
		res, err := http.DefaultClient.Do(req)
		if err != nil || res.StatusCode != http.StatusCreated {
			t.Fatal(res, err)
		}
		res.Body.Close()
	}
	if out := c.must("receive", "jobs", "--ack", "--max", "2", "--wait", "60s"); out != "one\none\n" {
		t.Errorf("printed %q", out)
	}
}

// A key's next message is deliverable only after the acknowledgement of the previous one. The run waits for that.
func TestReceiveDrainsOrderedGroup(t *testing.T) {
	c := terminal{t, startNode(t)}
	lines := "1\n2\n3\n4\n5\n6\n7\n8\n"
	if code, _, stderr := c.pipe(lines, "send", "jobs", "--jsonl", "--message-key", "k"); code != 0 {
		t.Fatal(stderr)
	}
	for group, args := range map[string][]string{
		"ack":  {"--ack"},
		"exec": {"--parallel", "3", "--exec", `test "$TERCET_MESSAGE_KEY" = k && echo "$(cat)"`},
	} {
		c.must("group", "create", "jobs", group, "--ordered")
		if out := c.must(append([]string{"receive", "jobs", "--group", group, "--max", "0"}, args...)...); out != lines {
			t.Errorf("%v printed %q", args, out)
		}
	}
}

func TestSendRefusesEmptyKeys(t *testing.T) {
	c := terminal{t, startNode(t)}
	for _, args := range [][]string{
		{"--message-key", ""}, {"--idempotency-key", ""}, {"--jsonl", "--message-key-field", ""}, {"--jsonl", "--key-field", ""}, {"--jsonl", "--run", ""},
	} {
		code, _, stderr := c.pipe("{}\n", append([]string{"send", "jobs"}, args...)...)
		if code != 2 || !strings.Contains(stderr, args[len(args)-2]) {
			t.Errorf("%q exited with %d: %s", args, code, stderr)
		}
	}
}

func TestGroupKeysSaysThatItIsPartial(t *testing.T) {
	testenv.Bulk(t)
	c := terminal{t, startNode(t)}
	var lines strings.Builder
	for i := range 50_000 { // more than creating the group indexes
		fmt.Fprintf(&lines, "{\"k\":\"%d\"}\n", i)
	}
	if code, _, stderr := c.pipe(lines.String(), "send", "jobs", "--jsonl", "--message-key-field", "k"); code != 0 {
		t.Fatal(stderr)
	}
	c.must("group", "create", "jobs", "g", "--ordered")
	if out := c.must("group", "keys", "jobs", "g"); !strings.HasSuffix(out, "this is a sample\n") {
		t.Errorf("printed %q", out)
	}
	c.must("receive", "jobs", "--group", "g", "--ack")
	if out := c.must("group", "keys", "jobs", "g"); !regexp.MustCompile(`\n20 of (49999|about (4[89]|5[01])\d{3}) keys`).MatchString(out) {
		t.Errorf("after a receive, printed %q", out)
	}
}
