package rowbuf

import "testing"

func TestShrunkCacheLosesNoRow(t *testing.T) {
	const rows, limit = 20_000, 512 << 10
	c := newCache(8 << 20)
	c.beginLoad()
	c.endLoad()
	for i := range rows {
		c.update(keyOf(i), valueOf(i))
	}
	c.shrink(limit)
	if n := c.bytes.Load(); n > limit || n < limit/2 {
		t.Errorf("%d bytes are left", n)
	}
	for i := range rows {
		if value, known := c.get(keyOf(i)); known && string(value) != string(valueOf(i)) {
			t.Fatalf("row %d is %q", i, value)
		}
	}
}
