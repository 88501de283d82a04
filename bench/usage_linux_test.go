//go:build !portable

package bench

import (
	"os"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
)

func TestMeter(t *testing.T) {
	testenv.Proc(t)
	const gone = 1 << 30 // no such process
	m, err := StartMeter(map[string]int{"self": os.Getpid(), "gone": gone})
	if err != nil {
		t.Fatal(err)
	}
	until := m.process["self"].CPU() + 3*clockTick // which was read last: a tick may have ended since m.self
	for began := time.Now(); ; {
		if u, err := ReadProcess(os.Getpid()); err != nil || u.CPU() >= until {
			break
		} else if time.Since(began) > time.Minute {
			t.Fatal("no CPU time in a minute of work")
		}
	}
	r, err := m.Stop()
	if err != nil {
		t.Fatal(err)
	}
	if used := r.Client.CPU(); used < 3*clockTick || r.Processes["self"].CPU() < 3*clockTick {
		t.Errorf("counted %s of client, %+v", used, r.Processes)
	}
	if r.Processes["gone"] != (ProcessUsage{}) {
		t.Errorf("a process that does not exist used %+v", r.Processes["gone"])
	}
	if r.Servers() != r.Processes["self"].CPU() || r.Elapsed <= 0 {
		t.Errorf("%+v", r)
	}
}
