package worker

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestGateRestsAfterAWaitInVainAndThenWaitsLonger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Gate
		g.enter(t.Context()) // a job that outlasts each wait
		g.handlers.Add(1)
		// try is a suspect that gives up, if it may wait at all.
		try := func(want time.Duration) {
			t.Helper()
			wait := g.close(g.enter(t.Context()), time.Minute)
			if wait != want {
				t.Fatalf("it may wait for %s, want %s", wait, want)
			}
			if wait > 0 {
				g.reopen(wait)
			}
			g.add(-1)
		}
		for wait := time.Minute; wait <= 4*time.Minute; wait *= 2 {
			try(wait)
			time.Sleep(3*wait - time.Second)
			try(0)
			time.Sleep(time.Second)
		}
		try(8 * time.Minute)

		g.handlers.Add(-1)
		p := g.enter(t.Context())
		if wait := g.close(p, time.Minute); wait == 0 {
			t.Fatal("it rests although no handler runs")
		}
		g.add(-1)
		<-p.alone.Done()
		g.add(-1)
		g.handlers.Add(1)
		try(time.Minute)
	})
}

// A poll can return after the gate was closed and reopened. Its period never gives a suspect its turn.
func TestEndedPeriodDoesNotCloseTheGate(t *testing.T) {
	var g Gate
	late := g.enter(t.Context())
	g.reopen(g.close(g.enter(t.Context()), time.Minute))
	if wait := g.close(late, time.Minute); wait != 0 {
		t.Errorf("it may wait for %s", wait)
	}
}
