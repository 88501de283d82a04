package e2e

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

func TestDoctorFindsADateThatIsAheadAndItsRemedyWorks(t *testing.T) {
	t.Parallel()
	n := harness.Start(t, harness.Options{Nodes: 1}).Nodes[0]
	run := func(line string) string {
		cmd := exec.CommandContext(t.Context(), harness.Binary(t), strings.Fields(line)...)
		cmd.Env = append(harness.Environment(), "TERCET_SERVER="+n.URL())
		out, _ := cmd.CombinedOutput()
		return string(out)
	}
	restart := func(offset time.Duration) {
		n.Kill()
		n.ClockOffset = offset
		n.Start()
		n.WaitReady()
	}
	// expect waits for the schedule's next tick, and checks the time of scripts.
	expect := func(ahead time.Duration) {
		t.Helper()
		harness.Until(t, 5*time.Second, "the next tick", func() error {
			var s wire.Schedule
			out := run("schedule show s -o json")
			if json.Unmarshal([]byte(out), &s) == nil && s.LastDue != "" {
				if next, _ := time.Parse(time.RFC3339, s.Next[0]); (time.Until(next) - ahead).Abs() < 2*time.Hour {
					return nil
				}
			}
			return fmt.Errorf("want it in %v: %s", ahead, out)
		})
		r, err := resptest.Dial(t, n.Valkey).Do("EVAL", "return math.abs(redis.call('TIME')[1] - ARGV[1]) < 600", "0", fmt.Sprint(time.Now().Add(ahead).Unix()))
		if err != nil || r.Kind != ':' {
			t.Fatalf("a script's time is not %v ahead: %+v, %v", ahead, r, err)
		}
	}
	t.Log(run("schedule create s --topic t --cron @hourly"))
	restart(24 * time.Hour)
	expect(24 * time.Hour)
	restart(0)
	expect(24 * time.Hour)
	if out := run("doctor"); !strings.Contains(out, "`tercet cluster reset-date --server ") {
		t.Fatal(out)
	}
	t.Log(run("cluster reset-date"))
	expect(0)
	if out := run("doctor"); strings.Contains(out, "reset-date") {
		t.Fatal(out)
	}
	restart(0)
	expect(0)
}
