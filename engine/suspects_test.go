package engine

import (
	"cmp"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func TestSuspectsAfterExpiredLeases(t *testing.T) {
	// Each letter of ends ends a delivery: its lease expires, it fails, it is handed off at once or with a delay, it is
	// snoozed, or it is rejected and redriven. An o is an offer that expires, and a c one that is confirmed first.
	// marks has a 1 for each suspect, and counts the expired leases that each delivery reports.
	for _, c := range []struct {
		level, maxDeliveries uint32
		ends, marks, counts  string
	}{
		{feature.Level10, 0, "eehefe", "001110", ""},
		{feature.Level10, 0, "eeseee", "001001", ""},
		{feature.Level10, 3, "eedde", "00111", ""},
		{feature.Level9, 1, "dde", "000", ""},
		{feature.Level10, 0, "eere", "0010", ""},
		{feature.Level10, 0, "ffhhefh", "0000000", ""},
		{feature.Level10, 2, "ehe", "011", ""},
		{feature.Level10, 4, "ffehe", "00011", ""},
		{feature.Level10, 4, "efhfe", "00000", ""},
		{feature.Level10, 2, "fe", "00", ""},
		{feature.Level9, 3, "eee", "000", ""},
		{feature.Level11, 0, "eeeeeeere", "001111110", "012345550"},
		{feature.Level11, 0, "eeooccfe", "00111110", "01222340"},
		{feature.Level11, 2, "eoodc", "01111", "01111"},
	} {
		l := openBacklog(t, c.level, Options{}, proto.GroupSettings{MaxDeliveries: c.maxDeliveries})
		l.send(proto.HeaderKey, "")
		got, counts, handoffs := "", "", uint16(0)
		for _, end := range c.ends {
			l.restart()
			ds, _ := l.take(1)
			r, err := proto.DecodeResult(proto.AppendResult(nil, &proto.Result{Deliveries: ds}))
			if err != nil || len(ds) != 1 || r.Deliveries[0].Handoffs != handoffs {
				t.Fatalf("%+v: after %q: %+v, %v", c, got, r, err)
			}
			got += map[bool]string{false: "0", true: "1"}[r.Deliveries[0].Suspect]
			counts += strconv.Itoa(int(r.Deliveries[0].ExpiredLeases))
			switch end {
			case 'e':
				l.pass(2 * time.Minute)
			case 'o', 'c':
				l.settle(proto.Settle{Op: proto.Offer}, ds...)
				l.restart()
				if end == 'c' {
					l.settle(proto.Settle{Op: proto.Extend, Visibility: time.Minute}, ds...)
				}
				l.pass(2 * time.Minute)
			case 'f':
				l.settle(proto.Settle{Op: proto.Release}, ds...)
			case 'h':
				l.settle(proto.Settle{Op: proto.HandOff}, ds...)
				handoffs++
			case 'd':
				l.settle(proto.Settle{Op: proto.HandOff, Visibility: time.Minute}, ds...)
				handoffs++
				if c.level >= feature.Level10 { // level 9 ignores the delay
					want(t, "delivery during the delay", l.receive(), "ok")
					l.pass(time.Minute)
				}
			case 's':
				l.settle(proto.Settle{Op: proto.Snooze}, ds...)
				handoffs++
			case 'r':
				l.settle(proto.Settle{Op: proto.Reject}, ds...)
				l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1})
			}
		}
		want(t, "marks of "+c.ends, got, c.marks)
		want(t, "counts of "+c.ends, counts, cmp.Or(c.counts, strings.Repeat("0", len(c.ends))))
	}
}

func TestDeliveriesUntilDeadLetter(t *testing.T) {
	offer, interrupt := proto.Settle{Op: proto.Offer}, proto.Settle{Op: proto.Interrupt, Reason: "stopped"}
	for name, c := range map[string]struct {
		maxDeliveries uint32
		each          []proto.Settle
		deliveries    int
	}{
		"interrupted":          {2, []proto.Settle{interrupt}, limits.InterruptionsMax + 2},
		"interrupted, once":    {1, []proto.Settle{interrupt}, 1},
		"offered, interrupted": {2, []proto.Settle{offer, interrupt}, limits.InterruptionsMax + 2},
		"offered, failed":      {2, []proto.Settle{offer, offer, {Op: proto.Release}}, 2},
		"offered, confirmed":   {2, []proto.Settle{offer, {Op: proto.Extend, Visibility: time.Second}}, 2},
	} {
		l := openBacklog(t, feature.Level11, Options{}, proto.GroupSettings{MaxDeliveries: c.maxDeliveries})
		l.send(proto.HeaderKey, "")
		for range 2 { // a redrive renews the allowances
			n := 0
			for ds, _ := l.take(1); len(ds) > 0 && n < 10; ds, _ = l.take(1) {
				n++
				for _, s := range c.each {
					l.settle(s, ds...)
				}
				l.restart()
				l.pass(2 * time.Minute)
			}
			want(t, name, n, c.deliveries)
			l.do(&proto.Parked{Topic: "t", Group: "g", Op: proto.Redrive, Max: 1})
		}
	}
	l := openBacklog(t, feature.Level10, Options{}, proto.GroupSettings{})
	l.send(proto.HeaderKey, "")
	ds, _ := l.take(1)
	want(t, "an offer at level 10", l.settle(offer, ds...).Code, errs.BadRequest)
	want(t, "an interruption at level 10", l.settle(interrupt, ds...).Code, errs.BadRequest)
}

// A suspect that waits for its turn returns every few seconds, and would otherwise use up a low rate.
func TestPostponedSuspectLeavesTheRateToOthers(t *testing.T) {
	l := openBacklog(t, feature.Level11, Options{}, withRates(proto.GroupSettings{}, "1/m", 1, "", 0))
	l.send(proto.HeaderKey, "")
	ds, _ := l.take(1)
	l.settle(proto.Settle{Op: proto.Offer}, ds...)
	l.settle(proto.Settle{Op: proto.HandOff, Visibility: 10 * time.Second}, ds...)
	l.send(proto.HeaderKey, "")
	ds, _ = l.take(1)
	want(t, "deliveries", len(ds), 1)
}
