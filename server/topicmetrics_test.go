package server

import (
	"context"
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
)

func TestTopicMetricsOfBinaryNames(t *testing.T) {
	names := []string{"a\xff", "a\xfe", "a\xff\xff", "a\ufffd", "a\ufffdff"}
	_, base := start(t, Options{Backend: &fakeBackend{query: func(_ context.Context, q proto.Query) (a proto.Answer, _ error) {
		for _, name := range names {
			a.Topics, a.Groups = append(a.Topics, proto.TopicInfo{Name: name}), append(a.Groups, proto.GroupInfo{Topic: q.Topic, Name: name})
		}
		return a, nil
	}}})
	r := call(t, "GET", base+"/metrics/topics?match=*", nil)
	expect(t, r, 200, "")
	if strings.Count(string(r.body), "tercet_group_delivered_total{") != len(names)*len(names) {
		t.Errorf("series are missing in\n%s", r.body)
	}
}

// TestKEDAExample reads the backlog where the example tells KEDA to. It includes messages in flight, or their workers would be stopped.
func TestKEDAExample(t *testing.T) {
	text, err := os.ReadFile("../examples/keda.yaml")
	if err != nil {
		t.Fatal(err)
	}
	value := func(key string) string { return string(regexp.MustCompile(key + `: (\S+)`).FindSubmatch(text)[1]) }
	address, _ := url.Parse(value("url"))
	_, base := start(t, Options{Backend: newNode(t)})
	sendMessage(t, base, "orders", []byte("in flight"))
	bodiesOf(t, base, "orders", "workers")
	sendMessage(t, base, "orders", []byte("ready"))
	var group map[string]any
	manager{t, base}.do(200, "GET", address.RequestURI(), "", &group)
	if got := group[value("valueLocation")]; got != 2.0 {
		t.Errorf("the backlog is %v, want 2", got)
	}
}
