package engine

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
)

func TestDeliveryRunsAloneAfterExpiredLeases(t *testing.T) {
	// Each letter of ends ends a delivery: its lease expires, it fails, it is handed off at once or with a delay, it is
	// snoozed, or it is rejected and redriven. alone has a 1 for each marked delivery.
	for _, c := range []struct {
		level, maxDeliveries uint32
		ends, alone          string
	}{
		{feature.Level10, 0, "eehefe", "001110"},
		{feature.Level10, 0, "eeseee", "001001"},
		{feature.Level10, 3, "eedde", "00111"},
		{feature.Level9, 1, "dde", "000"},
		{feature.Level10, 0, "eere", "0010"},
		{feature.Level10, 0, "ffhhefh", "0000000"},
		{feature.Level10, 2, "ehe", "011"},
		{feature.Level10, 4, "ffehe", "00011"},
		{feature.Level10, 4, "efhfe", "00000"},
		{feature.Level10, 2, "fe", "00"},
		{feature.Level9, 3, "eee", "000"},
	} {
		l := openBacklog(t, c.level, Options{}, proto.GroupSettings{MaxDeliveries: c.maxDeliveries})
		l.send(proto.HeaderKey, "")
		got, handoffs := "", uint16(0)
		for _, end := range c.ends {
			l.restart()
			ds, _ := l.take(1)
			r, err := proto.DecodeResult(proto.AppendResult(nil, &proto.Result{Deliveries: ds}))
			if err != nil || len(ds) != 1 || r.Deliveries[0].Handoffs != handoffs {
				t.Fatalf("%+v: after %q: %+v, %v", c, got, r, err)
			}
			got += map[bool]string{false: "0", true: "1"}[r.Deliveries[0].Alone]
			switch end {
			case 'e':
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
		want(t, "marks of "+c.ends, got, c.alone)
	}
}
