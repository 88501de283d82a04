//go:build !portable

package cost

import (
	"errors"
	"flag"
	"testing"

	"tercet.dev/tercet/test/harness"
)

var write = flag.Bool("write", false, "rewrite "+recordFile+" with the measured counts")

const rerecord = "go test ./test/e2e/cost -count=1 -write"

func TestMain(m *testing.M) { harness.Main(m) }

func TestCost(t *testing.T) {
	c := startCluster(t)
	record := map[cell]int{}
	if !*write {
		record = readRecord(t)
	}
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			c.WaitInSync(c.Zones()...)
			term := c.term()
			measured, err := measureScenario(t, c, s)
			if c.term() != term {
				t.Skip("an election interrupted the measurement")
			}
			for _, src := range sources {
				for _, counter := range src.counters {
					d, ok := measured[counter]
					if !ok {
						continue
					}
					t.Logf("%s: %d, from samples %v", counter, d.count(), d)
					if *write {
						record[cell{s.name, counter}] = d.count()
					} else {
						compare(t, record, cell{s.name, counter}, d, src.tolerance)
					}
				}
			}
			if errors.Is(err, errBusy) {
				t.Skip(err)
			} else if err != nil {
				t.Fatal(err)
			}
		})
	}
	if *write {
		writeRecord(t, record)
	}
}

// measureScenario returns the distributions by counter name. With an error it returns those measured so far.
func measureScenario(t *testing.T, c *cluster, s scenario) (map[string]distribution, error) {
	followers, leader := c.Followers()
	target := leader
	if s.viaFollower {
		target = followers[0]
	}
	send, err := s.prepare(t, target, s.name, len(sources)*requestsMax)
	if err != nil {
		return nil, err
	}
	counted := followers[:1]
	if s.probes {
		counted = followers
	}
	measured := map[string]distribution{}
	for _, src := range sources {
		all, err := sampler{c, leader, followers, counted}.measure(src, send)
		if err != nil {
			return measured, err
		}
		for i, counter := range src.counters {
			measured[counter] = all[i]
		}
	}
	return measured, nil
}

func compare(t *testing.T, record map[cell]int, at cell, d distribution, tolerance int) {
	t.Helper()
	recorded, ok := record[at]
	switch {
	case !ok:
		t.Errorf("%s has no record. Run: %s", at.counter, rerecord)
	case d.count() > recorded+tolerance:
		t.Errorf("%s rose from %d to %d per request. If that is intended, run: %s", at.counter, recorded, d.count(), rerecord)
	case d.median() < recorded-2*tolerance:
		t.Errorf("%s fell from %d to %d per request. To keep the gain, run: %s", at.counter, recorded, d.count(), rerecord)
	}
}
