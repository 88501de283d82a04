//go:build !portable

package cost

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// A request sends one request or pipeline and waits for the response.
type request func() error

// A scenario is a kind of request whose cost is recorded.
type scenario struct {
	name        string
	viaFollower bool
	// probes is set if the leader asks whichever follower is nearer. The counts of both are then summed.
	probes bool
	// prepare connects to the node and stores what the given number of requests will consume.
	prepare func(t *testing.T, n *harness.Node, topic string, requests int) (request, error)
}

var scenarios = []scenario{
	{name: "xadd", prepare: xadd(1, kib)},
	{name: "xadd-via-follower", prepare: xadd(1, kib), viaFollower: true},
	{name: "xadd-pipeline-100", prepare: xadd(batch, small)},
	{name: "xreadgroup-100", prepare: xreadgroup},
	{name: "xack-100", prepare: xack},
	{name: "set", prepare: store("SET", 1)},
	{name: "set-pipeline-100", prepare: store("SET", batch)},
	{name: "lpush", prepare: store("LPUSH", 1)},
	{name: "get", prepare: get(1), probes: true},
	{name: "get-pipeline-100", prepare: get(batch), probes: true},
	{name: "get-100-via-follower", prepare: get(batch), viaFollower: true},
	{name: "script-jobs-10", prepare: scriptJobs},
	{name: "http-publish", prepare: httpPublish},
	{name: "http-batch-100", prepare: httpBatch},
	{name: "http-receive", prepare: httpReceive},
	{name: "http-ack", prepare: httpAck},
}

const batch = 100

var (
	kib = strings.Repeat("x", 1024)
	// small is the payload in batches. A whole pipeline of these reaches the node in one read.
	small = strings.Repeat("x", 64)
)

func xadd(pipeline int, payload string) func(*testing.T, *harness.Node, string, int) (request, error) {
	return func(t *testing.T, n *harness.Node, topic string, _ int) (request, error) {
		c := dialValkey(t, n)
		return func() error {
			_, err := c.do(pipeline, "XADD", topic, "*", "body", payload)
			return err
		}, nil
	}
}

func store(command string, pipeline int) func(*testing.T, *harness.Node, string, int) (request, error) {
	return func(t *testing.T, n *harness.Node, key string, _ int) (request, error) {
		c := dialValkey(t, n)
		return func() error {
			_, err := c.do(pipeline, command, key, small)
			return err
		}, nil
	}
}

func get(commands int) func(*testing.T, *harness.Node, string, int) (request, error) {
	return func(t *testing.T, n *harness.Node, key string, _ int) (request, error) {
		c := dialValkey(t, n)
		_, err := c.do(1, "SET", key, small)
		return func() error {
			_, err := c.do(commands, "GET", key)
			return err
		}, err
	}
}

// fillStream creates a stream with a group and the given number of batches.
func fillStream(c *valkeyConn, topic string, batches int) error {
	_, err := c.do(1, "XGROUP", "CREATE", topic, "group", "0", "MKSTREAM")
	for i := 0; i < batches && err == nil; i++ {
		_, err = c.do(batch, "XADD", topic, "*", "body", small)
	}
	return err
}

// readBatch reads one batch of new entries and returns their IDs.
func readBatch(c *valkeyConn, topic string) (ids []string, err error) {
	reply, err := c.do(1, "XREADGROUP", "GROUP", "group", "consumer", "COUNT", strconv.Itoa(batch), "STREAMS", topic, ">")
	if err != nil {
		return nil, err
	}
	// The key comes first, then each entry's ID, field and value.
	for entry := range slices.Chunk(reply[1:], 3) {
		ids = append(ids, entry[0])
	}
	if len(ids) != batch {
		return nil, fmt.Errorf("XREADGROUP returned %d entries, want %d", len(ids), batch)
	}
	return ids, nil
}

func xreadgroup(t *testing.T, n *harness.Node, topic string, requests int) (request, error) {
	c := dialValkey(t, n)
	return func() error {
		_, err := readBatch(c, topic)
		return err
	}, fillStream(c, topic, requests)
}

func xack(t *testing.T, n *harness.Node, topic string, requests int) (request, error) {
	c := dialValkey(t, n)
	err := fillStream(c, topic, requests)
	pending := make([][]string, requests)
	for i := 0; i < requests && err == nil; i++ {
		pending[i], err = readBatch(c, topic)
	}
	return func() error {
		reply, err := c.do(1, append([]string{"XACK", topic, "group"}, pending[0]...)...)
		pending = pending[1:]
		if err == nil && reply[0] != strconv.Itoa(batch) {
			err = fmt.Errorf("XACK returned %s, want %d", reply[0], batch)
		}
		return err
	}, err
}

func httpClient(t *testing.T, n *harness.Node) *harness.Client {
	c := n.NewClient()
	t.Cleanup(c.Close)
	return c
}

func answerError(a harness.Answer) error {
	if a.Outcome != harness.OK {
		return fmt.Errorf("%v", a)
	}
	return nil
}

func httpPublish(t *testing.T, n *harness.Node, topic string, _ int) (request, error) {
	c := httpClient(t, n)
	return func() error { return answerError(c.Publish(t.Context(), topic, []byte(kib), nil).Answer) }, nil
}

func publishBatch(t *testing.T, c *harness.Client, topic, payload string, messages int) error {
	results, a := c.Batch(t.Context(), topic, slices.Repeat([][]byte{[]byte(payload)}, messages), nil)
	for _, r := range results {
		if r.Status != "sent" {
			return fmt.Errorf("a message of the batch failed: %+v", r)
		}
	}
	return answerError(a)
}

func httpBatch(t *testing.T, n *harness.Node, topic string, _ int) (request, error) {
	c := httpClient(t, n)
	return func() error { return publishBatch(t, c, topic, small, batch) }, nil
}

func fillTopic(t *testing.T, c *harness.Client, topic string, messages int) (err error) {
	for ; messages > 0 && err == nil; messages -= batch {
		err = publishBatch(t, c, topic, kib, min(messages, batch))
	}
	return err
}

// receiveOne leases one message and returns its receipt handle.
func receiveOne(t *testing.T, c *harness.Client, topic string) (string, error) {
	got, a := c.Receive(t.Context(), harness.Receive{Topic: topic, Group: "group", Visibility: time.Hour})
	if len(got) != 1 {
		return "", fmt.Errorf("received %d messages, want 1: %v", len(got), a)
	}
	return got[0].Receipt, nil
}

func httpReceive(t *testing.T, n *harness.Node, topic string, requests int) (request, error) {
	c := httpClient(t, n)
	return func() error {
		_, err := receiveOne(t, c, topic)
		return err
	}, fillTopic(t, c, topic, requests)
}

func httpAck(t *testing.T, n *harness.Node, topic string, requests int) (request, error) {
	c := httpClient(t, n)
	err := fillTopic(t, c, topic, requests)
	receipts := make([]string, requests)
	for i := 0; i < requests && err == nil; i++ {
		receipts[i], err = receiveOne(t, c, topic)
	}
	return func() error {
		a := c.Ack(t.Context(), topic, "group", receipts[0])
		receipts = receipts[1:]
		return answerError(a)
	}, err
}
