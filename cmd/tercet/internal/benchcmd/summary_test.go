package benchcmd

import (
	"errors"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/bench"
)

func TestSummaryFailsUnlessAllMessagesAreKept(t *testing.T) {
	intact := &bench.DisruptReport{Equal: true, Balance: bench.Balance{Acknowledged: 9, Duplicates: 1}}
	for name, second := range map[string]*bench.DisruptReport{
		"intact":   intact,
		"lost":     {Equal: true, Balance: bench.Balance{Acknowledged: 9, Lost: 1}},
		"diverged": {Balance: bench.Balance{Acknowledged: 9}},
		"idle":     {Equal: true},
	} {
		r := summary{Faults: []*bench.DisruptReport{intact, second}}
		if err := r.check(); (err == nil) != (second == intact) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestSummaryFailsUnlessEachIncrementCountsOnce(t *testing.T) {
	for counters, fails := range map[bench.CounterReport]bool{{Errors: 1}: false, {Lost: 1}: true, {Repeated: 1}: true} {
		if err := (&summary{Connector: &counters}).check(); (err != nil) != fails {
			t.Errorf("%+v: %v", counters, err)
		}
	}
}

func TestUnfinishedPauseIsALowerBound(t *testing.T) {
	f := &bench.DisruptReport{DisruptedAt: time.Second, Gap: 2 * time.Second, Timeline: make([]bench.TimelineStep, 31)}
	f.Timeline[10].Acknowledged = 1
	if got := pauseText(f); got != "> 2.0 s" {
		t.Errorf("without a later acknowledgement: %q", got)
	}
	f.Timeline[30].Acknowledged = 1
	if got := pauseText(f); got != "2.0 s" {
		t.Errorf("with one: %q", got)
	}
}

func TestSummaryChecksTheFreeSpace(t *testing.T) {
	if err := (&summary{Size: summaryMessageBytes}).checkSpace(t.TempDir(), 1000*time.Hour); err == nil || !strings.Contains(err.Error(), "are free") {
		t.Errorf("a run that needs a petabyte: %v", err)
	}
}

func TestPauseOfASlowDiskLastsUntilTheRateIsBack(t *testing.T) {
	f := &bench.DisruptReport{
		Workload: bench.Workload{Duration: 13 * time.Second}, DisruptedAt: 2 * time.Second, Gap: time.Second, Delay: time.Second,
	}
	for recovered, want := range map[time.Duration]string{6 * time.Second: "6.0 s", -1: "> 10.0 s"} {
		f.Recovered = recovered
		if got := pauseText(f); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestSummaryOnASlowDisk(t *testing.T) {
	disk := &bench.Storage{Dir: "/tmp", Filesystem: "apfs", SharedFlush: bench.ProbeResult{Streams: 3}}
	r := summary{Size: summaryMessageBytes, Loads: []*bench.Report{{Result: &bench.Result{}}}, storage: disk}
	const loneClient = 2
	if n := r.warmUpMessages(loneClient, summaryDuration); n != 500 {
		t.Errorf("a warm-up of %d messages on a fast disk", n)
	}
	disk.Flush.Sync.P50, disk.SharedFlush.Sync.P50 = 20_000, 62_500
	if n := r.warmUpMessages(loneClient, summaryDuration); n != 17 {
		t.Errorf("a warm-up of %d messages, want those of a second", n)
	}
	var out strings.Builder
	if err := r.page().Text(&out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"3 nodes share one file system (apfs, /tmp)", "20.00 ms", "WARNING: This disk is slow", "about 16 requests"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in:\n%s", want, &out)
		}
	}
}

func TestSummaryWarnsOfABusyMachine(t *testing.T) {
	for others, want := range map[time.Duration]bool{time.Second / 2: false, 2 * time.Second: true} {
		load := &bench.Report{Result: &bench.Result{}, CPU: &bench.CPUReport{Elapsed: time.Second, Others: others}}
		r := summary{Loads: []*bench.Report{load}, storage: new(bench.Storage)}
		var out strings.Builder
		if err := r.page().Text(&out); err != nil || strings.Contains(out.String(), "machine is busy") != want {
			t.Errorf("%v\n%s", err, &out)
		}
	}
}

func TestSummaryConcludesOnlyWhatWasChecked(t *testing.T) {
	noLeader := errors.New("no leader")
	for want, c := range map[string]struct {
		lost    int64
		equal   bool
		failure error
	}{
		"They lost none of 9 acknowledged writes in 1 fault.":       {0, true, nil},
		"But the replicas' states differ.":                          {0, false, nil},
		"unknown whether writes were lost: no leader":               {0, true, noLeader},
		"2 of 9 acknowledged writes in 1 fault. The next check did": {2, true, noLeader},
	} {
		r := summary{
			Loads:   []*bench.Report{{}},
			Faults:  []*bench.DisruptReport{{Balance: bench.Balance{Acknowledged: 9, Lost: c.lost}, Equal: c.equal}},
			failure: c.failure,
		}
		if got := r.conclusion()[1]; !strings.Contains(got, want) || c.failure != nil && strings.Contains(got, "lost none") {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
