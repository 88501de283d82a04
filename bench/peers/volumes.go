package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/testing/cloudvolume"
)

// onVolume is the name suffix of a system whose nodes each have an emulated cloud volume.
const onVolume = "+volume"

const (
	volumeBytes = 16 << 30
	// In the row of a slow zone, a volume's requests take slowLatency from slowAfter on, which is slowFor before the
	// measured period.
	slowLatency, slowAfter, slowFor = 100 * time.Millisecond, time.Second, 10 * time.Second
)

// volumeSystem is a system that the runner starts on volumes.
type volumeSystem struct {
	system
	// nodePrefix and a number from 1 to 3 name the directory of a node's data.
	nodePrefix string
}

func (s volumeSystem) name() string { return s.system.name() + onVolume }

func (s volumeSystem) missing() string {
	if err := cloudvolume.Available(); err != nil {
		return "emulated volumes: " + err.Error()
	}
	return s.system.missing()
}

// volumes are those of one system, in the order of its nodes.
type volumes []*cloudvolume.Volume

// mount returns the volumes that it has mounted, also with an error. They have no limits, so the system starts quickly.
func (s volumeSystem) mount(ctx context.Context, dir string) (all volumes, _ error) {
	for i := range 3 {
		v, err := cloudvolume.Mount(ctx, filepath.Join(dir, fmt.Sprint(s.nodePrefix, i+1)), cloudvolume.Options{Size: volumeBytes})
		if err != nil {
			return all, err
		}
		all = append(all, v)
		if err := os.Remove(filepath.Join(v.Dir, "lost+found")); err != nil { // Postgres wants an empty directory
			return all, err
		}
	}
	return all, nil
}

func (all volumes) set(l cloudvolume.Limits) (err error) {
	for _, v := range all {
		err = errors.Join(err, v.Set(l))
	}
	return err
}

func (all volumes) close() (err error) {
	for _, v := range all {
		err = errors.Join(err, v.Close())
	}
	return err
}

// withServers adds the volumes' servers to a system's pids, so that their CPU time does not count as other work.
func (all volumes) withServers(pids map[string]int) map[string]int {
	pids = maps.Clone(pids)
	for i, v := range all {
		pids[fmt.Sprint("volume-", i)] = v.PID()
	}
	return pids
}

// slowFollower slows the volume of a node that does not lead the workload's topic, once that exists. restore ends that.
func (all volumes) slowFollower(ctx context.Context, c cluster, w bench.Workload) (restore func() error) {
	ctx, cancel := context.WithCancel(ctx)
	var slowing sync.WaitGroup
	err := errors.New("the turn ended before a volume turned slow")
	slowing.Go(func() {
		if !syncutil.Sleep(ctx, slowAfter) {
			return
		}
		var leader int
		if leader, err = leaderOf(ctx, c, w); err == nil {
			slow := cloudvolume.GP3
			slow.Latency = slowLatency
			err = all[(leader+1)%len(all)].Set(slow)
		}
	})
	return func() error {
		cancel()
		slowing.Wait()
		return errors.Join(err, all.set(cloudvolume.GP3))
	}
}

func leaderOf(ctx context.Context, c cluster, w bench.Workload) (int, error) {
	switch c := c.(type) {
	case *tercetCluster:
		return c.leader(ctx)
	case *jetStreamCluster:
		return c.leader(ctx, w.TopicName(0))
	}
	return 0, nil // the primary, or the node of RabbitMQ at which the queue was declared
}

// volumes adds the workloads on volumes. Each has new clusters, because a log is slowest before it reuses its files.
func (t *lineTable) volumes() {
	t.set = setVolumes
	first := len(t.lines)
	who := func(way string, peers ...string) []contender {
		all := []contender{{sysTercet + onVolume, way}}
		for _, peer := range peers {
			all = append(all, contender{peer + onVolume, wayNative})
		}
		return all
	}
	queues := who(wayRESP, sysPostgres, sysValkey, sysAlways, sysRabbit)
	t.add("volume-1", "publish, 1 client", who(wayRESP, sysPostgres), func(_ *line, w *bench.Workload) { w.Publishers = 1 })
	t.add("volume-256", "publish, 256 clients", who(wayRESP, sysValkey, sysAlways), clients(256))
	t.add("volume-batch", "publish, 16 clients, batches of 100", queues, func(_ *line, w *bench.Workload) { w.Batch = 100 })
	t.add("volume-roundtrip", "publish, receive and ack, 16 + 4 clients", queues, func(_ *line, w *bench.Workload) { consume(w, 4, 1) })
	t.add("volume-slow", "one follower's volume takes 100 ms a request: publish, 16 clients", who(wayRESP, sysPostgres, sysRabbit), func(l *line, w *bench.Workload) {
		l.SlowFollower, w.Warmup = true, slowAfter+slowFor
	})
	t.add("volume-rate-500", "publish to consumer at 500/s", who(wayRESP, sysPostgres, sysValkey), func(l *line, w *bench.Workload) {
		paced(l, w)
		w.Publishers = 16 // four cannot keep the rate on Valkey
	})
	t.add("volume-bullmq", "no WAIT: BullMQ jobs, added and completed", who(wayRESP, sysValkey, sysPostgres), func(l *line, w *bench.Workload) {
		l.NoWait, l.BullMQ, w.Publishers, w.Size = true, true, 50, 100
	})
	waiting := t.jobs * 15 / 100
	t.add("volume-bullmq-waiting", "no WAIT: BullMQ jobs, with "+countText(waiting)+" waiting", who(wayRESP, sysValkey), func(l *line, w *bench.Workload) {
		l.NoWait, l.BullMQ, l.Waiting, w.Publishers = true, true, waiting, 50
	})
	sends, jobs, peers := t.backlog/12, t.backlog/6, who(wayHTTP, sysValkey, sysPostgres)
	t.addWorker("volume-send", javaScript, besideJavaScript+sendTitle+batchesCalls, peers, 50, 1, sends)
	t.addWorker("volume-worker", javaScript, besideJavaScript+workerTitle, peers, 0, 1, jobs)
	t.addWorker("volume-worker", golang, besideGo+workerTitle, who(wayHTTP, sysPostgres), 0, 1, jobs)
	for i := range t.lines[first:] {
		t.lines[first+i].Fresh, t.lines[first+i].RoundTrip = true, zoneRTT
	}
}

func (r *results) resumeVolumes(run *results) error {
	return r.resumePart(run, "The rows on cloud volumes were measured at ")
}

// volumes appends the comparison on emulated volumes.
func (p *page) volumes() {
	peers := []string{sysPostgres, sysValkey, sysAlways, sysRabbit}
	var cells [][]string
	for _, w := range p.rows(setVolumes) {
		texts := []string{w.title, w.leader.text(w.format)}
		for _, name := range peers {
			var s spread
			for _, peer := range w.peers {
				if strings.TrimSuffix(peer.who.System, onVolume) == name {
					s = peer.spread
				}
			}
			texts = append(texts, s.text(w.format))
		}
		cells = append(cells, append(texts, w.ratio()))
	}
	if len(cells) == 0 {
		return
	}
	gp3, network := cloudvolume.GP3, "There is no delay between the nodes."
	if i := slices.IndexFunc(p.Lines, func(l lineResult) bool { return l.RoundTrip > 0 }); i >= 0 {
		network = fmt.Sprintf("A proxy adds %s to each round trip between nodes, and clients are in the leader's zone.", p.Lines[i].RoundTrip)
	}
	p.paragraph("## On cloud volumes\n\nEach node has an **emulated** volume with ext4, and the baseline limits of AWS's gp3: %s IOPS and %d MiB/s. "+
		"That a request takes %s is an assumption. %s\nEach row has new clusters, so the logs do not reuse their files yet, unless the row itself fills them. "+
		"Clients are at the leader, and Postgres has a plain table with `SKIP LOCKED` or a job framework.\n"+frameworksText+"\n"+
		"The row with a slow volume starts %.0f s after that has turned slow. Tercet then waits for two disks, as NATS and RabbitMQ always do. "+
		"Valkey delivers a message before it replicates it.",
		countText(int64(gp3.IOPS)), gp3.Bandwidth>>20, millisText(millis(gp3.Latency.Microseconds())), network, slowFor.Seconds())
	p.table("--:", []string{"workload", "Tercet", "Postgres", "Valkey", "NATS", "RabbitMQ", "ratio to the best"}, cells)
}
