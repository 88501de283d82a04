package server

import (
	"bytes"
	"fmt"
	"testing"

	"tercet.dev/tercet/server/wire"
)

// A response of frames is whole on both sides of flushFramesAfter, also with bodies that are written in place.
func TestFramesAreFlushedInLargePieces(t *testing.T) {
	_, base := start(t, Options{Backend: newNode(t)})
	for i, c := range []struct {
		sizes  []int
		pieces bool
	}{
		{sizes: []int{1 << 10}},
		{sizes: []int{6 << 10}, pieces: true},
		{sizes: []int{1 << 10, 0, flushAfter - 1, flushAfter}, pieces: true},
	} {
		topic := fmt.Sprint("t", i)
		body := func(k int) []byte { return bytes.Repeat([]byte{byte(k)}, c.sizes[k%len(c.sizes)]) }
		var frames []byte
		for k := range 100 {
			frames = wire.AppendFrame(frames, nil, body(k))
		}
		expect(t, call(t, "POST", base+"/api/v3/topic/"+topic+"/batch", frames, "Content-Type", wire.MediaBatch), 200, "")
		r := call(t, "POST", base+"/api/v3/topic/"+topic+"/consumer/g", nil, "Accept", wire.MediaBatch, wire.HeaderMaxMessages, "100")
		expect(t, r, 200, "")
		if pieces := r.header.Get("Content-Length") == ""; pieces != c.pieces {
			t.Errorf("sizes %v: sent in pieces: %v", c.sizes, pieces)
		}
		got := receiveForms[wire.MediaBatch](t, r)
		if len(got) != 100 {
			t.Fatalf("sizes %v: %d messages", c.sizes, len(got))
		}
		for k, m := range got {
			if !bytes.Equal(m.body, body(k)) {
				t.Fatalf("sizes %v: message %d differs", c.sizes, k)
			}
		}
	}
}
