package push

import (
	"fmt"
	"slices"
	"testing"

	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/wire"
)

func TestOnlyChangedSubscriptionsAreDecodedAgain(t *testing.T) {
	r := newRig(t)
	create := func(topic, path string) string {
		return r.create(wire.Subscription{Topic: topic, ConsumerGroup: "g", URL: "http://127.0.0.1:1024/" + path}).ID
	}
	read := func() []*Subscription {
		c, err := r.d.catalog.load(t.Context(), r.node)
		if err != nil {
			t.Fatal(err)
		}
		return c.subs
	}
	kept := create("kept", "old")
	until(t, "the subscription to run", func() error { // no earlier read is then under way
		if r.d.runnerOf(kept) == nil {
			return fmt.Errorf("%s has no runner", kept)
		}
		return nil
	})
	create("changed", "old")
	deleted := create("deleted", "old")
	before := read()
	create("changed", "new")
	if err := r.d.Delete(t.Context(), deleted); err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, s := range read() {
		got = append(got, fmt.Sprint(s.Topic, " ", s.URL, " reused=", slices.Contains(before, s)))
	}
	want := []string{"changed http://127.0.0.1:1024/new reused=false", "kept http://127.0.0.1:1024/old reused=true"}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// BenchmarkCreate adds subscriptions to one node. Compare -benchtime 100x with 400x to see how the cost grows.
func BenchmarkCreate(b *testing.B) {
	d, err := New(Options{Backend: nodetest.Start(b, 1)[0], Allow: loopback})
	if err != nil {
		b.Fatal(err)
	}
	d.Start()
	defer d.Close()
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		w := wire.Subscription{Topic: fmt.Sprint("t", i), ConsumerGroup: "g", URL: "http://127.0.0.1:1024"}
		if _, _, _, err := d.Create(b.Context(), &w, false); err != nil {
			b.Fatal(err)
		}
	}
}
