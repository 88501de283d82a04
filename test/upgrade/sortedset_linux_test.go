//go:build !portable

package upgrade

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// Short of memory, release 0.6.0 leaves the rows of removed members behind. The set is too large for testdata.
func TestStaleSortedSetRowsOfRelease060(t *testing.T) {
	testenv.Integration(t)
	const members, removed = 900_000, 400_000
	opts := options(1, harness.BinaryOfRelease(t, "0.6.0"))
	cgroup := harness.MemoryCgroup(t, 256<<20)
	opts.Wrap = func(string) []string { return cgroup.Wrap() }
	opts.Token = ""
	n := harness.Start(t, opts).Leader()
	s := connect(t, n)
	for from := 0; from < members; from += 1000 {
		var pairs strings.Builder
		for i := range 1000 {
			fmt.Fprintf(&pairs, " %d %06[1]d", from+i)
		}
		s.command("ZADD z" + pairs.String())
	}
	logged := func() (size float64) {
		_, value, _ := bytes.Cut(s.call("GET /metrics", ""), []byte("\ntercet_wal_synced_bytes_total "))
		fmt.Sscan(string(value), &size)
		return size
	}
	before := logged()
	s.command(fmt.Sprint("ZREMRANGEBYRANK z 0 ", removed-1))
	if size := logged() - before; size == 0 || size > 4*removed {
		t.Fatalf("the removal has logged %.0f bytes, so it has deleted the members' rows", size)
	}

	n.Kill()
	n.Binary = harness.Binary(t)
	n.Start()
	n.WaitReady()
	s = connect(t, n)
	for _, step := range [][2]string{
		{"ZMSCORE z 000000 399999 400000", "[<nil> <nil> 400000]"}, {"ZADD z 7 399998", "1"},
		{"ZRANGE z 0 1", "[399998 400000]"}, {"ZCARD z", fmt.Sprint(members - removed + 1)},
	} {
		if got := fmt.Sprint(s.command(step[0])); got != step[1] {
			t.Errorf("%s: %s, want %s", step[0], got, step[1])
		}
	}
}
