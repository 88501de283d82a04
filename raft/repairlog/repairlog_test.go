package repairlog

import (
	"strconv"
	"testing"
	"time"
)

func TestRecordSurvivesReopening(t *testing.T) {
	var file []byte
	save := func(b []byte) error { file = b; return nil }
	j := Open([]byte("{damaged"), save)
	for i := range RepairsMax + 5 {
		if err := j.Add(Repair{Kind: Payload, File: strconv.Itoa(i)}); err != nil {
			t.Fatal(err)
		}
	}
	for _, s := range []Scrub{{Finished: time.Now(), Bytes: 7}, {Bytes: 3, Cursor: []byte{1}}} {
		if err := j.SetScrub(s); err != nil {
			t.Fatal(err)
		}
	}
	r := Open(file, save).Record()
	if len(r.Repairs) != RepairsMax || r.Repairs[0].File != "5" || r.Totals[Payload] != RepairsMax+5 || r.LastScrub.Bytes != 7 || len(r.Current.Cursor) != 1 {
		t.Fatalf("reopened as %+v", r)
	}
}

func TestDiskFailsOnlyAfterRepeatedDamage(t *testing.T) {
	now := time.Now()
	for _, c := range []struct {
		kind    Kind
		count   int
		apart   time.Duration
		failing bool
	}{
		{Payload, 20, time.Second, false},
		{Payload, 5, 2 * time.Hour, true},
		{Payload, 20, 8 * time.Hour, false},
		{Store, 4, time.Second, false},
		{Log, 5, time.Second, true},
	} {
		var repairs []Repair
		for i := c.count; i > 0; i-- {
			repairs = append(repairs, Repair{Kind: c.kind, Time: now.Add(-time.Duration(i) * c.apart)})
		}
		if err := CheckDisk(repairs, now); (err != nil) != c.failing {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
