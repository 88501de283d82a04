//go:build integration

package frameworks

import (
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/test/harness"
)

// TestSentinel connects every framework through Sentinel alone, and kills the leader, which is also the first sentinel in the list.
// Jobs must flow while it stays down. No process is restarted, except RQ's worker, which exits on connection errors.
func TestSentinel(t *testing.T) {
	c := harness.Start(t, harness.Options{Args: []string{"--valkey-master-name", "other,mymaster"}})
	followers, leader := c.Followers()
	if masters := ask(leader.Valkey, "SENTINEL", "MASTERS"); !strings.Contains(masters, "name\nother\n") {
		t.Errorf("SENTINEL MASTERS: %s", masters)
	}
	nodes := "VALKEY_NODES=" + strings.Join([]string{leader.Valkey, followers[0].Valkey, followers[1].Valkey}, ",")
	unused := url(harness.FreeAddr(t), 0)
	var all []*drivers
	for _, f := range frameworks {
		d := startDrivers(t, f, unused, unused, 1, nodes)
		d.crashing = true
		d.superviseWorkers()
		all = append(all, d)
	}
	// A job may be lost with a connection, so each framework gets new ones until one has run.
	job := 0
	runJobs := func() {
		for i, d := range all {
			var added []string
			d.await("a job of "+frameworks[i].name, func() bool {
				if frameworks[i].name == "RQ" {
					d.superviseWorkers()
				}
				if len(added) == 0 || len(added) < 3 && d.events["accepted "+added[len(added)-1]] > 0 {
					job++
					added = append(added, strconv.Itoa(job))
					d.add(added[len(added)-1])
				}
				return len(d.jobsRun(added, 1)) > 0
			})
		}
	}
	runJobs()
	for kills := harness.Scale(1, 6); kills > 0; kills-- {
		leader := c.Leader()
		leader.Kill()
		runJobs()
		if kills > 1 {
			leader.Start()
			c.WaitInSync(c.Zones()...)
		}
	}
}
