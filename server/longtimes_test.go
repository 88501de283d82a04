package server

import (
	"bytes"
	"context"
	"encoding/json"
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/wire"
)

const oneDay = 24 * time.Hour

func inDays(n int) string { return strconv.Itoa(n * 24 * 3600) }

func TestLongTimesNeedNoSetting(t *testing.T) {
	t.Parallel()
	nodes := nodetest.Start(t, 3)
	var bases []string
	for _, n := range nodes {
		_, base := start(t, Options{Backend: n})
		bases = append(bases, base)
	}
	m := manager{t, bases[0]}
	send := func(base string, headers ...string) reply {
		return call(t, "POST", base+"/api/v3/topic/t", []byte("x"), headers...)
	}
	batch := func() (codes []string) {
		body := wire.AppendFrame(nil, nil, []byte("short"))
		body = wire.AppendFrame(body, []byte("vqs-retention-seconds: 604801\n"), []byte("long"))
		var out wire.Batch
		if r := call(t, "POST", bases[1]+"/api/v3/topic/t/batch", body, "Content-Type", wire.MediaBatch); json.Unmarshal(r.body, &out) != nil || len(out.Results) != 2 {
			t.Fatal(r)
		}
		return []string{out.Results[0].Code, out.Results[1].Code}
	}
	for _, base := range bases {
		expect(t, send(base, wire.HeaderRetention, inDays(366), wire.HeaderDelay, inDays(365)), 201, "")
	}
	if codes := batch(); codes[0] != "" || codes[1] != "" {
		t.Errorf("a batch: %q", codes)
	}
	expect(t, send(bases[1], wire.HeaderRetention, "31622401"), 400, "invalid_header")
	expect(t, send(bases[1], wire.HeaderDelay, inDays(30)), 201, "")
	m.do(200, "PUT", "/v1/topics/t", `{"retentionDefaultSeconds":`+inDays(40)+`}`, nil)
	expect(t, send(bases[1], wire.HeaderDelay, inDays(30)), 201, "")
	expect(t, call(t, "PUT", bases[0]+"/v1/topics/t", []byte(`{"retentionMaxSeconds":31622401}`)), 400, "invalid_body")
}

func TestShortDefaultRetentionNeedsAMaximum(t *testing.T) {
	t.Parallel()
	_, base := start(t, Options{Backend: newNode(t)})
	m := manager{t, base}
	r := call(t, "PUT", base+"/v1/topics/t", []byte(`{"retentionDefaultSeconds":900}`))
	expect(t, r, 400, "invalid_body")
	if !bytes.Contains(r.body, []byte("900 seconds to delete")) || !bytes.Contains(r.body, []byte("604800 to keep")) {
		t.Errorf("the error lacks a choice: %s", r.body)
	}
	m.do(200, "PUT", "/v1/topics/t", `{"retentionDefaultSeconds":900,"retentionMaxSeconds":900}`, nil)
	m.do(200, "PUT", "/v1/topics/t", `{"retentionDefaultSeconds":600}`, nil)
	// A topic that has one without a maximum stays changeable.
	m.do(200, "PUT", "/v1/topics/t", `{"retentionMaxSeconds":0}`, nil)
	m.do(200, "PUT", "/v1/topics/t", `{"retentionDefaultSeconds":600,"depthMax":5}`, nil)
}

func TestLongDelays(t *testing.T) {
	t.Parallel()
	_, base := start(t, Options{Backend: newNode(t), VirtualClock: true})
	m := manager{t, base}
	m.do(200, "PUT", "/v1/topics/t", `{"retentionDefaultSeconds":`+inDays(366)+`}`, nil)
	large := bytes.Repeat([]byte("large"), 500_000)
	sendMessage(t, base, "t", large, wire.HeaderDelay, inDays(300))
	moved := sendMessage(t, base, "t", []byte("moved"), wire.HeaderDelay, "60", wire.HeaderIdempotencyKey, "k")
	m.do(204, "PATCH", "/v1/topics/t/messages/"+moved, `{"delaySeconds":`+inDays(200)+`}`, nil)

	// take checks that nothing is delivered a minute before the wait is over, and want is delivered a minute after it.
	take := func(wait time.Duration, want []byte) string {
		t.Helper()
		m.advance(wait - time.Minute)
		if got := receiveMessages(t, base, "t", "g", wire.MediaMultipart); len(got) != 0 {
			t.Fatalf("%d messages are delivered early", len(got))
		}
		m.advance(2 * time.Minute)
		got := receiveMessages(t, base, "t", "g", wire.MediaMultipart, wire.HeaderMaxMessages, "10")
		if len(got) != 1 || !bytes.Equal(got[0].body, want) {
			t.Fatalf("%d messages are delivered, want one of %d bytes", len(got), len(want))
		}
		return got[0].head["vqs-receipt-handle"]
	}
	change := func(receipt, body string) reply {
		return call(t, "PATCH", lease(base, "t", "g", receipt), []byte(body))
	}

	receipt := take(200*oneDay, []byte("moved"))
	sendMessage(t, base, "t", []byte("repeat"), wire.HeaderIdempotencyKey, "k")
	expect(t, change(receipt, `{"visibilityTimeoutSeconds":`+inDays(366)+`}`), 400, "extend_past_expiry")
	expect(t, change(receipt, `{"visibilityTimeoutSeconds":31622401,"release":true}`), 400, "invalid_body")
	expect(t, change(receipt, `{"visibilityTimeoutSeconds":`+inDays(366)+`,"release":true}`), 400, "extend_past_expiry")
	expect(t, change(receipt, `{"visibilityTimeoutSeconds":`+inDays(50)+`,"release":true,"reason":"later"}`), 200, "")

	receipt = take(50*oneDay, []byte("moved"))
	body := `{"receiptHandles":["` + receipt + `"],"visibilityTimeoutSeconds":` + inDays(115) + `,"release":true}`
	var settled wire.Settled
	m.do(200, "POST", "/api/v3/topic/t/consumer/g/extend", body, &settled)
	if settled.Succeeded != 1 {
		t.Fatalf("%+v", settled)
	}
	expect(t, call(t, "DELETE", lease(base, "t", "g", take(50*oneDay-2*time.Minute, large)), nil), 204, "")
	take(65*oneDay+time.Minute, []byte("moved"))
}

func TestLongRetryNeedsNoExtraOption(t *testing.T) {
	t.Parallel()
	_, base := start(t, Options{Backend: newNode(t), VirtualClock: true})
	m := manager{t, base}
	receiveAfter := func(d time.Duration, status int) reply {
		t.Helper()
		m.do(200, "POST", "/v1/clock/advance", `{"waitSeconds":0,"seconds":`+strconv.Itoa(int(d.Seconds()))+`}`, nil)
		r := call(t, "POST", base+"/api/v3/topic/t/consumer/g", nil, "Accept", wire.MediaNDJSON)
		expect(t, r, status, "")
		return r
	}
	retryLater := func(r reply) reply {
		var got struct{ ReceiptHandle string }
		if err := json.Unmarshal(r.body, &got); err != nil {
			t.Fatal(err)
		}
		return call(t, "PATCH", lease(base, "t", "g", got.ReceiptHandle), []byte(`{"visibilityTimeoutSeconds":7200}`))
	}
	sendMessage(t, base, "t", []byte("later"), wire.HeaderDelay, inDays(90))
	receiveAfter(90*oneDay-time.Hour, 204)
	expect(t, retryLater(receiveAfter(time.Hour, 200)), 200, "")
	receiveAfter(110*time.Minute, 204)
	receiveAfter(10*time.Minute, 200)
	receiveAfter(22*time.Hour, 204)
}

// retentionSpy reports the retention that each publish proposes.
type retentionSpy struct {
	atLevel
	retentions chan time.Duration
}

func (s retentionSpy) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	command, _ := proto.DecodeCommand(p.Command)
	if publish, ok := command.(*proto.Publish); ok {
		s.retentions <- publish.Messages[0].Retention
	}
	return s.Node.Propose(ctx, p)
}

// Before finalizing, the engine would keep the message for only an hour after it is due.
func TestLongDelayKeepsItsRetentionBeforeFinalizing(t *testing.T) {
	t.Parallel()
	spy := retentionSpy{atLevel{newNode(t), feature.Level9}, make(chan time.Duration, 1)}
	_, base := start(t, Options{Backend: spy})
	sendMessage(t, base, "t", []byte("later"), wire.HeaderDelay, inDays(30))
	if got := <-spy.retentions; got != 31*oneDay {
		t.Errorf("the retention is %v", got)
	}
}
