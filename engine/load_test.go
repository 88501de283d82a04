package engine

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// Deliveries from a stored block point into its payload only if they are a good part of it.
func TestLoadCopiesFewMessagesOfABlock(t *testing.T) {
	const perBlock = 64
	l := openTest(t, Options{RecentBytes: -1})
	defer l.close()
	body := func(i int) []byte { return fmt.Appendf(nil, "%0100d", i) }
	for first := 0; first < 2*perBlock; first += perBlock {
		publish := &proto.Publish{Topic: "t"}
		for i := range perBlock {
			publish.Messages = append(publish.Messages, proto.NewMessage{Body: body(first + i), Retention: time.Hour})
		}
		l.apply(publish)
	}
	ds := l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 100, Visibility: time.Minute})[0].Deliveries
	for _, c := range []struct {
		name       string
		from, to   int
		sharedUpTo int
	}{
		{"one message", 3, 4, 0},
		{"half a block", 0, perBlock / 2, perBlock / 2},
		{"a block and one message of the next", 0, perBlock + 1, perBlock},
	} {
		loaded := append([]proto.Delivery(nil), ds[c.from:c.to]...)
		again := append([]proto.Delivery(nil), loaded...)
		if err := errors.Join(l.e.Load(loaded), l.e.Load(again)); err != nil {
			t.Fatal(err)
		}
		for i := range loaded {
			if !bytes.Equal(loaded[i].Body, body(c.from+i)) {
				t.Fatalf("%s: message %d is %q", c.name, c.from+i, loaded[i].Body)
			}
			if shared := &loaded[i].Body[0] == &again[i].Body[0]; shared != (c.from+i < c.sharedUpTo) {
				t.Errorf("%s: message %d shares the payload: %v", c.name, c.from+i, shared)
			}
		}
	}
}
