package raft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// Decision 12: leaders die while clients sit on followers. No publish is doubled or lost, no receipt within its
// lease is refused, and no message is leased without anybody holding it.
func TestLeaderKilledWhileClientsSitOnFollowers(t *testing.T) {
	// A zone that falls again and again is kept out of the in-sync set for longer and longer: each round has a
	// cluster of its own.
	rounds := 1
	if campaign() {
		rounds = 20
	}
	for i := range rounds {
		t.Run(fmt.Sprint(i), leaderKilled)
	}
}

func leaderKilled(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	const topic, group = "orders", "workers"
	ctx, stopLoad := context.WithCancel(context.Background())
	defer stopLoad()
	var (
		wg        sync.WaitGroup
		mu        sync.Mutex
		published = make(map[string]bool)
		acked     = make(map[string]int)
		sequence  atomic.Int64
		progress  atomic.Int64
	)
	stay := c.follower() // survives all kills
	client := func(name string) *Node { return c.node(name) }
	for range 6 {
		wg.Go(func() {
			for ctx.Err() == nil {
				body := fmt.Sprint("m", sequence.Add(1))
				r, err := client(stay).Propose(testContext(t), Proposal{Command: publishCommand(topic, body)})
				if err != nil || r.Code != errs.OK {
					t.Errorf("publish %s: %v, %v", body, r.Code, err)
					return
				}
				mu.Lock()
				published[body] = true
				mu.Unlock()
				progress.Add(1)
			}
		})
	}
	consume := func(wait time.Duration, done func() bool) {
		for !done() {
			cmd := &proto.Receive{Topic: topic, Group: group, Max: 4, Visibility: 10 * time.Minute}
			r, err := client(stay).Propose(testContext(t), Proposal{Command: cmd.AppendTo(nil), Wait: wait})
			if err != nil {
				t.Errorf("receive: %v", err)
				return
			}
			if r.Code == errs.TopicNotFound || r.Code == errs.GroupNotFound || len(r.Deliveries) == 0 {
				continue
			}
			s, err := client(stay).Propose(testContext(t), Proposal{Command: ackCommand(topic, group, r.Deliveries...)})
			if err != nil {
				t.Errorf("acknowledge: %v", err)
				return
			}
			for i, code := range s.Codes {
				if code != errs.OK {
					t.Errorf("receipt %+v within its lease refused: %v", r.Deliveries[i].Receipt, code)
				}
			}
			mu.Lock()
			for _, d := range r.Deliveries {
				acked[string(d.Body)]++
				if d.Count != 1 {
					t.Errorf("message %s was delivered %d times", d.Body, d.Count)
				}
			}
			mu.Unlock()
		}
	}
	for range 4 {
		wg.Go(func() { consume(200*time.Millisecond, func() bool { return ctx.Err() != nil }) })
	}
	const kills = 2
	for k := range kills {
		from := progress.Load()
		c.eventually("progress before a kill", func() bool { return progress.Load() >= from+100 })
		lead := c.leaderBut(stay)
		t.Logf("kill %d: %s", k, lead)
		c.stop(lead)
		from = progress.Load()
		c.eventually("progress after a kill", func() bool { return progress.Load() >= from+50 })
		c.start(lead)
		c.inSync(3)
	}
	stopLoad()
	wg.Wait()
	// What is left is consumed. Every message is leased for ten minutes: one leased to nobody would not show up.
	deadline := time.Now().Add(testTimeout)
	consume(0, func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(acked) >= len(published) || t.Failed() || time.Now().After(deadline)
	})
	for body := range published {
		if acked[body] == 0 {
			t.Errorf("message %s is leased to nobody, or lost", body)
		}
	}
	for body, n := range acked {
		if n != 1 || !published[body] {
			t.Errorf("message %s: acknowledged %d times, published %v", body, n, published[body])
		}
	}
	last, err := c.node(stay).Propose(testContext(t), Proposal{Command: receiveCommand(topic, group, 1)})
	if err != nil || len(last.Deliveries) != 0 {
		t.Errorf("a message was doubled: %+v, %v", last.Deliveries, err)
	}
	t.Logf("%d messages over %d leaders", len(published), kills+1)
	c.agree()
}

// A follower whose log ends far behind the leader's is not ready, though it has applied all of its own.
func TestReadyFarBehind(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	n, leader := c.node(c.follower()), c.node(c.leader()).id
	c.eventually("the follower to be unready", func() bool {
		news, at := n.directory.Get(leader)
		news.Applied = 1 << 40
		n.directory.Put(news, at)
		return n.Ready() != nil
	})
	// What the leader tells next is the truth.
	c.eventually("the follower to be ready", func() bool { return n.Ready() == nil })
}

// A request that no leader takes until its deadline says so, and says that nothing happened.
func TestNoMajority(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	stay := c.follower()
	for _, name := range founders {
		if name != stay {
			c.stop(name)
		}
	}
	c.eventually("the loss of the leader", func() bool { return c.node(stay).Ready() != nil && !c.node(stay).replica.Service.IsOpen() })
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_, err := c.node(stay).Propose(ctx, Proposal{Command: publishCommand("a", "x")})
	e, ok := errors.AsType[*errs.Error](err)
	if !ok || e.Outcome() != errs.None || e.Code != errs.NoLeader && e.Code != errs.NotLeader {
		t.Fatalf("got %v", err)
	}
	_, err = c.node(stay).Query(ctx, proto.Query{Kind: proto.QueryTopics})
	if code := errs.CodeOf(err); code != errs.NoLeader && code != errs.NotLeader {
		t.Fatalf("query without a leader: %v", err)
	}
	if err := c.node(stay).Live(); err != nil {
		t.Fatalf("liveness depends on a quorum: %v", err)
	}
}

// The first entry of a leader opens the service, however long the disks take for it: another one would come behind it. Only if it never
// got into the log is it proposed anew.
func TestOpeningTakesItsTime(t *testing.T) {
	w := newNetwork(t)
	c := ruled(t, w.use)
	n := c.node("n1")
	long := func() time.Time { return n.now().Add(-time.Minute) }
	since := probe(n).LeadAt
	w.hold(outOf("n1")...)
	probe(n).Reopen()
	c.eventually("the first entry to be in the log", probe(n).OpensLater)
	began := since(long())
	probe(n).WatchOpening()
	if !since(time.Time{}).Equal(began) {
		t.Error("the service opens anew while its first entry waits for disks")
	}
	w.hold()
	c.eventually("the service to open", func() bool { return n.replica.OpenTerm() != 0 })

	probe(n).Follow() // nothing of it is in the log
	since(long())
	c.eventually("the service to open anew", func() bool { return n.replica.OpenTerm() != 0 })
}

// A leader is found although the vote that it needs waits for a slow disk, longer than a candidate does at first.
func TestElectionWithASlowDisk(t *testing.T) {
	const timeout = 100 * time.Millisecond
	m := newMachines(1)
	c := newCluster(t, func(cfg *Config) { m.use(cfg); cfg.test.raftTimeout = timeout })
	c.start(founders...)
	c.inSync(3)
	lead, slow := c.roles()
	m.logs[slow].SetSyncLatency(func() time.Duration { return timeout }) // a vote takes two syncs
	c.stop(lead)
	must(t, c.node(slow), Proposal{Command: publishCommand("t", "x")})
	c.eventually("the next candidate to have more time than a sync takes", func() bool {
		return c.node(slow).replica.Raft.ReloadableConfig().ElectionTimeout > timeout
	})
	m.logs[slow].SetSyncLatency(nil)
	c.eventually("candidates to have no more time than before", func() bool {
		must(t, c.node(slow), Proposal{Command: publishCommand("t", "x")})
		return !slices.ContainsFunc(c.all(), func(n *Node) bool { return n.replica.Raft.ReloadableConfig().ElectionTimeout != timeout })
	})
}
