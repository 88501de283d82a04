package valkeycopy

import (
	"bytes"
	"fmt"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/internal/testing/faultproxy"
)

// The destination was empty, so the second scan meets the finished keys only when it renames their new copies.
func TestScanRestartsIntoAnEmptyDestination(t *testing.T) {
	t.Parallel()
	from, to := startTercet(t), startTercet(t)
	fill(from)
	pairs := []string{"MSET"}
	for i := range 3 * scanCount / 2 {
		pairs = append(pairs, fmt.Sprint("k", i), "v")
	}
	from.do(pairs...)
	var scans atomic.Int32
	cutSecondScan := func(chunk []byte) bool { return !bytes.Contains(chunk, []byte("\nSCAN\r")) || scans.Add(1) != 2 }
	proxied := *from
	proxied.target.Addr = faultproxy.Start(t, faultproxy.Options{
		Target: from.target.Addr, Serve: func(l *faultproxy.Link) { l.Forward(cutSecondScan, nil) },
	}).Addr()
	var visits int64
	report := copyKeys(t, &proxied, to, Options{
		Warn:     func(text string) { t.Error(text) },
		Progress: func(p Progress) { visits = max(visits, p.Keys) },
	})
	expect(t, report, "copied 1516, deleted 0, keys 1516, missing 0, different 0, extra 0")
	expectSame(t, from, to)
	if size := to.do("DBSIZE"); size != "1516" || visits <= report.Keys {
		t.Errorf("the destination has %s keys after %d visits", size, visits)
	}
}
