package engine

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// TestConditionalPublish checks that the message and the document change together or not at all.
func TestConditionalPublish(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Init{ClusterID: "c", Secret: []byte("s"), Level: feature.Level3})
	l.do(&proto.TopicSet{Topic: "t", Create: true, Settings: &proto.TopicSettings{DepthMax: 2}})
	first := l.do(&proto.Document{Table: "cursors", Key: "k", Value: []byte("0")}).Revision
	step := func(key string, revision uint64, value string) *proto.ConditionalPublish {
		return &proto.ConditionalPublish{Table: "cursors", Key: key, IfRevision: revision, Value: []byte(value),
			Publish: proto.Publish{Topic: "t", Messages: messages(time.Hour, "m"+value[:1])}}
	}
	expect := func(value string, revision uint64, bodies string) {
		t.Helper()
		a, err := l.e.Query(proto.Query{Kind: proto.QueryDocuments, Table: "cursors", Key: "k"})
		if err != nil || string(a.Documents[0].Value) != value || a.Documents[0].Revision != revision {
			t.Fatalf("documents %+v, %v; want %q at %d", a.Documents, err, value, revision)
		}
		a, err = l.e.Query(proto.Query{Kind: proto.QueryBrowse, Topic: "t", Max: 10, Now: l.now.Cluster})
		got := ""
		for _, m := range a.Messages {
			got += string(m.Body)
		}
		if err != nil || got != bodies {
			t.Fatalf("messages %q, %v; want %q", got, err, bodies)
		}
	}
	refused := func(c *proto.ConditionalPublish, code errs.Code) {
		t.Helper()
		if got := l.apply(c)[0].Code; got != code {
			t.Fatalf("code %v, want %v", got, code)
		}
	}

	refused(step("k", first, "1"), errs.BadRequest)
	l.do(&proto.Level{Level: feature.Level4})
	refused(step("k", 0, "1"), errs.Conflict)
	refused(step("k", first+1, "1"), errs.Conflict)
	refused(step("missing", 0, "1"), errs.Conflict)
	refused(step("k", first, string(make([]byte, limits.DocumentBytesMax+1))), errs.MessageTooLarge)
	expect("0", first, "")

	results := l.apply(step("k", first, "1"), step("k", first, "2"))
	if results[0].Code != errs.OK || results[1].Code != errs.Conflict || len(l.fx.Documents) > 0 {
		t.Fatalf("two steps in one entry: %v and %v, effects %v", results[0].Code, results[1].Code, l.fx.Documents)
	}
	l.checkpoint()
	last := l.do(step("k", results[0].Published.Index, "3")).Published.Index
	refused(step("k", last, "4"), errs.TopicFull)
	expect("3", last, "m1m3")

	l.checkpoint()
	l.close()
	l.open()
	expect("3", last, "m1m3")
}
