package valkeycopy

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

func TestDeleteFromAnEmptySourceNeedsForce(t *testing.T) {
	t.Parallel()
	from, to := startTercet(t), startTercet(t)
	from.database(2).run("SET other v")
	to.run("SET job v")
	for _, o := range []Options{{}, {OneDatabase: true}, {Match: "j*"}} {
		o.From, o.To, o.Delete = from.target, to.target, true
		if _, err := Run(t.Context(), o); !strings.Contains(fmt.Sprint(err), "would erase") || to.do("GET", "job") != "v" {
			t.Fatalf("%+v: %v", o, err)
		}
	}
	expect(t, copyKeys(t, from, to, Options{Delete: true, Force: true}), "copied 0, deleted 1, keys 1, missing 0, different 0, extra 0")
}

func TestWhatOnlyTercetStoresIsKeptOrReported(t *testing.T) {
	t.Parallel()
	from, to := startTercet(t), startTercet(t)
	keys := []string{"delayed", "parked", "settings", "group", "http", "plain"}
	for _, key := range keys {
		to.run("XADD "+key+" 1-1 f v", "XGROUP CREATE "+key+" g 0")
	}
	to.run("XADD delayed IDMP p 1 DELAY 600 * f v", "TERCET SETSTREAM settings MAXENTRIES 9", "TERCET SETGROUP group g PAUSED yes",
		"TERCET SETGROUP parked g MAXDELIVERIES 5 PARK yes", "XREADGROUP GROUP g c STREAMS parked >", "XNACK parked g FATAL IDS 1 1-1",
		"TERCET SETGROUP parked g MAXDELIVERIES 0 PARK default", "XADD http 2-1 body b content-type text/plain", "XADD http 3-1 f v")
	if report := copyKeys(t, to, from, Options{VerifyOnly: true}); report.Partial != 5 || report.Topics != 6 {
		t.Errorf("as a source: %+v", report)
	}
	back := startTercet(t)
	for _, partial := range []bool{false, true} {
		if report := copyKeys(t, to, back, Options{Partial: partial}); report.Equal != partial || report.Missing+report.Different > 0 {
			t.Errorf("with Partial %v: %+v", partial, report)
		}
	}
	kept := func(o Options) {
		t.Helper()
		o.From, o.To = from.target, to.target
		if report, err := Run(t.Context(), o); report.Equal || !strings.Contains(fmt.Sprint(err), "--force") {
			t.Errorf("%+v: %v", report, err)
		}
		for _, key := range keys {
			if kind := to.do("TYPE", key); (kind == "stream") == (key == "plain") {
				t.Errorf("%s has the type %s", key, kind)
			}
		}
	}
	from.run("SET other v")
	kept(Options{Delete: true})
	for _, key := range keys {
		from.run("SET " + key + " v")
	}
	kept(Options{Replace: true})
	if report := copyKeys(t, from, to, Options{Replace: true, Force: true}); !report.Equal || report.Discarded != 5 {
		t.Errorf("with force: %+v", report)
	}
}

// No Valkey command has used these topics, so RENAME cannot overwrite them.
func TestForceReplacesAnHTTPTopic(t *testing.T) {
	t.Parallel()
	node := nodetest.Start(t, 1)[0]
	from, to := startTercet(t), serveNode(t, node)
	for _, topic := range []string{"text", "stream"} {
		message := proto.NewMessage{ContentType: "text/plain", Retention: time.Hour, Body: []byte("m")}
		publish := &proto.Publish{Topic: topic, Messages: []proto.NewMessage{message}}
		reply, err := node.Propose(t.Context(), raft.Proposal{Command: publish.AppendTo(nil), Timeout: time.Minute})
		if err != nil || reply.Code != errs.OK {
			t.Fatal(reply.Code, err)
		}
	}
	from.run("SET text v", "XADD stream 1-1 f v")
	_, err := Run(t.Context(), Options{From: from.target, To: to.target, Replace: true})
	if !strings.Contains(fmt.Sprint(err), "--force") || to.do("TYPE", "text") != "stream" {
		t.Fatalf("without force: %v", err)
	}
	report := copyKeys(t, from, to, Options{Replace: true, Force: true})
	expect(t, report, "copied 2, deleted 0, keys 2, missing 0, different 0, extra 0")
	if report.Discarded != 2 {
		t.Errorf("discarded %d topics", report.Discarded)
	}
}
