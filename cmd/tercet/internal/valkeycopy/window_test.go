package valkeycopy

import (
	"fmt"
	"strings"
	"testing"
)

func TestBytesInFlightAreBounded(t *testing.T) {
	t.Parallel()
	from, to := startTercet(t), startTercet(t)
	const keys, size = 160, 400_000
	value := strings.Repeat("v", size)
	for i := range keys / 2 {
		from.do("SET", fmt.Sprint("string", i), value)
		from.do("HSET", fmt.Sprint("hash", i), "f", value)
	}
	var most int64
	report := copyKeys(t, from, to, Options{Progress: func(p Progress) { most = max(most, p.Bytes-p.Keys*size) }})
	expect(t, report, "copied 160, deleted 0, keys 160, missing 0, different 0, extra 0")
	if most > 33<<20 {
		t.Errorf("unfinished keys had %d bytes", most)
	}
}

func TestSmallKeysOpenTheWindow(t *testing.T) {
	w := newWindow()
	for range 100 {
		w.noteKey(1 << 10)
	}
	if n := windowBytes / w.pageBytes; n < workers {
		t.Errorf("room for %d keys", n)
	}
}
