//go:build integration && !portable

package frameworks

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// prebuilt returns a framework with fixed command lines.
func prebuilt(name string, producer, worker []string) framework {
	return framework{name: name, plain: worker == nil, commands: func(testing.TB, int) (_, _ []string) { return producer, worker }}
}

// sentinelClients returns the frameworks and the plain clients, with their drivers built.
func sentinelClients(t *testing.T) (all, plain []framework) {
	for _, f := range frameworks {
		producer, worker := f.commands(t, 1)
		all = append(all, prebuilt(f.name, producer, worker))
	}
	plain = plainClients(t)
	return append(all, plain...), plain
}

// plainClients returns the clients other than Java's, with their drivers built.
func plainClients(t *testing.T) (plain []framework) {
	harness.InstallPackages(t, "bullmq")
	for _, driver := range []struct{ names, argv []string }{
		{[]string{"redis5", "redis6", "ioredis", "iovalkey"}, []string{"node", "bullmq/client.js"}},
		{[]string{"go-redis", "valkey-go", "rueidis"}, []string{goDriver(t)}},
		{[]string{"predis", "phpredis"}, []string{"php", "php/client.php"}},
		{[]string{"Redis.pm"}, []string{"perl", "perl/client.pl"}},
		{[]string{"redis-py"}, []string{python, "-B", "python/sentinel.py"}},
	} {
		for _, name := range driver.names {
			plain = append(plain, prebuilt(name, slices.Concat(driver.argv, []string{name}), nil))
		}
	}
	return plain
}

// A failover is one cluster, with the users of the manual, and its running clients.
type failover struct {
	*harness.Cluster
	t       *testing.T
	network *harness.Network
	// sentinels has the address that clients are given for each node.
	sentinels map[string]string
	clients   []*sentinelClient
	jobs      int
}

type sentinelClient struct {
	*drivers
	name  string
	works bool
	// added are the jobs since the fault. wrote and ran are the times until one was accepted and run.
	added      []string
	wrote, ran time.Duration
}

func startFailover(t *testing.T, ownPort bool, rules ...string) *failover {
	f := &failover{t: t, network: harness.NewNetwork(t), sentinels: map[string]string{}}
	o := harness.Options{Args: []string{"--valkey-acl", manualUsers(t, rules...), "--valkey-master-name", "other,mymaster"}}
	if ownPort {
		o.NodeArgs = func(id string) []string { return []string{"--valkey-sentinel", f.sentinels[id]} }
	}
	f.Cluster = f.network.NewCluster("", o)
	for _, n := range f.Nodes {
		f.sentinels[n.ID] = n.Valkey
		if ownPort {
			f.sentinels[n.ID] = harness.FreeAddr(t)
		}
		f.network.Start(n)
	}
	f.WaitInSync(f.Zones()...)
	holdPops(t, f.Cluster)
	return f
}

// start starts clients whose first sentinel is the given node. With workers, frameworks run theirs.
func (f *failover) start(clients []framework, first *harness.Node, workers bool, suffix string) {
	nodes := f.sentinels[first.ID]
	for _, n := range f.Nodes {
		if n != first {
			nodes += "," + f.sentinels[n.ID]
		}
	}
	unused := url(harness.FreeAddr(f.t), 0)
	for _, client := range clients {
		d := startDrivers(f.t, client, unused, unused, 1, sentinelEnv(nodes)...)
		d.crashing = true
		_, worker := client.commands(f.t, 1)
		c := &sentinelClient{drivers: d, name: client.name + suffix, works: workers && worker != nil}
		f.clients = append(f.clients, c)
		if c.works {
			d.superviseWorkers()
		}
	}
}

// awaitJobs waits until every client has written, and every worker has run a new job. It returns
// how long each took. A job may be lost with a connection, so a framework gets one a second.
func (f *failover) awaitJobs() (times string) {
	f.t.Helper()
	start := time.Now()
	for _, c := range f.clients {
		c.added, c.wrote, c.ran = nil, 0, 0
	}
	harness.Until(f.t, 10*time.Second, "the clients", func() error {
		var waiting []string
		elapsed := time.Since(start)
		for _, c := range f.clients {
			c.read()
			if c.works && (c.name == "RQ" || c.name == "django-rq") { // its worker exits on connection errors
				c.superviseWorkers()
			}
			accepted := len(c.added) > 0 && c.events["accepted "+c.added[len(c.added)-1]] > 0
			if c.wrote == 0 && accepted {
				c.wrote = elapsed
			}
			if c.ran == 0 && (accepted && !c.works || len(c.jobsRun(c.added, 1)) > 0) {
				c.ran = elapsed
			}
			if c.ran > 0 && c.wrote > 0 {
				continue
			}
			waiting = append(waiting, c.name)
			if len(c.added) == 0 || accepted && time.Since(c.lastEvent) > time.Second {
				f.jobs++
				c.added = append(c.added, fmt.Sprint(f.jobs))
				c.add(fmt.Sprint(f.jobs))
			}
		}
		times = ""
		for _, c := range f.clients {
			times += fmt.Sprintf(", %s %.1f", c.name, c.wrote.Seconds())
			if c.works {
				times += fmt.Sprintf(" (%.1f)", c.ran.Seconds())
			}
		}
		if len(waiting) > 0 {
			return fmt.Errorf("waiting for %v%s", waiting, times)
		}
		return nil
	})
	return times
}

// survive injects a fault into the leader, and waits for the clients while it lasts.
func (f *failover) survive(fault string) (victim *harness.Node, heal func()) {
	f.t.Helper()
	f.awaitJobs()
	f.WaitInSync(f.Zones()...)
	followers, victim := f.Followers()
	events := harness.StartProcess(f.t, filepath.Join(f.t.TempDir(), "log"), "", nil,
		"redis-cli", "-u", "redis://sentinel:OTHER@"+f.sentinels[followers[0].ID], "--csv", "SUBSCRIBE", "+switch-master")
	awaitText(f.t, `"subscribe"`, events.Log)
	switch fault {
	case "kill":
		f.network.Kill(victim)
		heal = func() { f.network.Start(victim) }
	case "pause":
		victim.Pause()
		heal = victim.Resume
	case "partition":
		f.network.Partition(func(a, _ *harness.Node) bool { return a == victim })
		heal = func() { f.network.Partition(nil) }
	}
	f.t.Logf("seconds from the %s to a write (and a job run)%s", fault, f.awaitJobs())
	// Clients that have recovered by themselves must survive the announcement too.
	awaitText(f.t, `"message"`, events.Log)
	f.awaitJobs()
	return victim, heal
}

// A producer that is between two connections when the node closes them all comes back to the address that it knows.
func TestSidekiqLeavesANodeThatHasClosedItsConnections(t *testing.T) {
	f := startFailover(t, true)
	sidekiq := frameworks[slices.IndexFunc(frameworks, func(f framework) bool { return f.name == "Sidekiq8" })]
	victim := f.Leader()
	f.start([]framework{sidekiq}, victim, false, "")
	f.awaitJobs()
	f.clients[0].add("disconnected")
	harness.Until(t, 10*time.Second, "the producer to disconnect", func() error {
		f.clients[0].read()
		if f.clients[0].events["accepted disconnected"] == 0 {
			return errors.New("it is connected")
		}
		return nil
	})
	f.network.Partition(func(a, _ *harness.Node) bool { return a == victim })
	awaitText(t, "disconnecting Valkey clients", func() string {
		text, _ := os.ReadFile(victim.Log)
		return string(text)
	})
	f.awaitJobs()
}

// TestSentinelClientsSurviveTheLeader runs the recipes without TLS, and the manual's ACL, side by side. No process is
// restarted, except RQ's worker.
func TestSentinelClientsSurviveTheLeader(t *testing.T) {
	all, plain := sentinelClients(t)
	faults := []string{"pause", "partition", "kill"}
	for _, fault := range faults {
		t.Run(fault, func(t *testing.T) {
			f := startFailover(t, false)
			followers, leader := f.Followers()
			f.start(all, leader, true, "")
			if fault == "pause" { // these learn of it by an event, and the others by a timeout
				f.start(plain, followers[0], false, "/follower")
			}
			if victim, _ := f.survive(fault); fault != "kill" {
				f.start(all, victim, false, "/new")
				f.awaitJobs()
			}
		})
	}
	t.Run("Sentinel port", func(t *testing.T) {
		f := startFailover(t, true)
		f.start(all, f.Leader(), true, "")
		for _, fault := range slices.Repeat(faults, harness.Scale(1, 4)) {
			_, heal := f.survive(fault)
			heal()
		}
	})
}

// TestHueyAndDjangoRQSurviveTheLeader has the faults that TestCrashes lacks.
func TestHueyAndDjangoRQSurviveTheLeader(t *testing.T) {
	f := startFailover(t, false)
	f.start([]framework{huey, djangoRQ}, f.Leader(), true, "")
	for _, fault := range []string{"pause", "partition"} {
		_, heal := f.survive(fault)
		heal()
	}
}
