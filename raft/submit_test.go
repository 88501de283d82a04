package raft

import (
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

// submitted collects the outcomes of one pipeline.
type submitted struct {
	mu      sync.Mutex
	replies []Reply
	errs    []error
	times   []int
	left    sync.WaitGroup
}

func (s *submitted) add(n *Node, p Proposal) {
	s.mu.Lock()
	i := len(s.replies)
	s.replies, s.errs, s.times = append(s.replies, Reply{}), append(s.errs, nil), append(s.times, 0)
	s.mu.Unlock()
	s.left.Add(1)
	n.Submit(p, func(r Reply, err error) {
		s.mu.Lock()
		s.replies[i], s.errs[i] = r, err
		s.times[i]++
		once := s.times[i] == 1
		s.mu.Unlock()
		if once {
			s.left.Done()
		}
	})
}

// inOrder waits for the outcomes and checks that the publishes among them lie in the topic in the order of their calls.
func (s *submitted) inOrder(t *testing.T) (entries int) {
	t.Helper()
	s.left.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	var last uint64
	seen := make(map[uint64]bool)
	for i, r := range s.replies {
		if s.errs[i] != nil || r.Code != errs.OK || s.times[i] != 1 {
			t.Fatalf("command %d: %v, %v, told %d times", i, r.Code, s.errs[i], s.times[i])
		}
		if i > 0 && r.Published.Offset <= last {
			t.Fatalf("command %d lies at %d, the one before it at %d", i, r.Published.Offset, last)
		}
		last = r.Published.Offset
		seen[r.Published.Index] = true
	}
	return len(seen)
}

// Pipelines through the leader and through a follower keep their order and share entries, and a poll in a pipeline
// sees what was submitted before it.
func TestSubmitPipelines(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead, follower := c.roles()
	for _, name := range []string{lead, follower} {
		var s submitted
		const commands = 500
		for i := range commands {
			s.add(c.node(name), Proposal{Command: publishCommand("t-"+name, fmt.Sprint(i))})
		}
		if entries := s.inOrder(t); entries > commands/2 {
			t.Errorf("through %s: %d commands in %d entries", name, commands, entries)
		}
		for i := range 50 {
			topic := fmt.Sprint("poll-", name, i)
			got := make(chan Reply, 2)
			c.node(name).Submit(Proposal{Command: publishCommand(topic, "x")}, func(Reply, error) {})
			c.node(name).Submit(Proposal{Command: receiveCommand(topic, "g", 1)}, func(r Reply, err error) {
				if err != nil {
					t.Error(err)
				}
				got <- r
			})
			if r := <-got; r.Code != errs.OK || len(r.Deliveries) != 1 || string(r.Deliveries[0].Body) != "x" {
				t.Fatalf("poll behind a publish through %s: %v, %+v", name, r.Code, r.Deliveries)
			}
		}
	}
}

// Leaders die and hand over while pipelines run through the surviving node: order, and once.
func TestSubmitThroughElections(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	stay := c.follower()
	const lanes = 3
	var pipelines [lanes]submitted
	var sent atomic.Int64
	stop := make(chan struct{})
	var wg sync.WaitGroup
	// One goroutine for all of them: the order is the node's.
	wg.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			case <-time.After(200 * time.Microsecond):
			}
			for i%100 == 0 && c.node(stay).sessions.Outstanding() > 10_000 { // more would be refused
				<-time.After(time.Millisecond)
			}
			for k := range pipelines {
				pipelines[k].add(c.node(stay), Proposal{Command: publishCommand(fmt.Sprint("t", k), fmt.Sprint(i))})
			}
			sent.Add(1)
		}
	})
	waitSent := func(more int64) {
		from := sent.Load()
		c.eventually("more to be submitted", func() bool { return sent.Load() >= from+more })
	}
	waitSent(200)
	lead := c.leaderBut(stay)
	c.stop(lead)
	waitSent(200)
	c.leader()
	c.start(lead)
	c.inSync(3)
	if err := c.node(stay).TransferLeadership(testContext(t), ""); err != nil {
		t.Logf("transfer: %v", err)
	}
	waitSent(200)
	close(stop)
	wg.Wait()
	for k := range pipelines {
		pipelines[k].inOrder(t)
	}
	c.agree()
}

// Close ends what is submitted, and refuses what comes after.
func TestSubmitEndsWithTheNode(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.leader()
	n := c.node("n1")
	c.stop("n2")
	c.stop("n3") // no majority any more
	got := make(chan error, 2)
	n.Submit(Proposal{Command: publishCommand("t", "x")}, func(_ Reply, err error) { got <- err })
	c.stop("n1")
	n.Submit(Proposal{Command: publishCommand("t", "y")}, func(_ Reply, err error) { got <- err })
	for range 2 {
		var e *errs.Error
		if err := <-got; !errors.As(err, &e) {
			t.Fatalf("got %v", err)
		}
	}
}

// Watches are signalled on every node, for what they watch and nothing else, and cost nothing once they ended.
func TestWatch(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead := c.leader()
	type watcher struct {
		topic, other, topics <-chan struct{}
	}
	watchers := make(map[string]watcher)
	for _, name := range founders {
		var w watcher
		var cancels [3]func()
		n := c.node(name)
		w.topic, cancels[0] = n.Watch(WatchTopic, "watched")
		w.other, cancels[1] = n.Watch(WatchTopic, "other")
		w.topics, cancels[2] = n.Watch(WatchTopics, "")
		watchers[name] = w
		defer func() {
			for _, cancel := range cancels {
				cancel()
				cancel() // harmless
			}
			if count := probe(n).Watches(); count != 0 {
				t.Errorf("%s: %d watches are left", name, count)
			}
		}()
	}
	must(t, c.node(lead), Proposal{Command: publishCommand("watched", "x")})
	for name, w := range watchers {
		<-w.topic
		<-w.topics
		select {
		case <-w.other:
			t.Errorf("%s: another topic's watch was signalled", name)
		default:
		}
		// The signal comes after the apply: the state holds the entry.
		a, err := c.node(name).StaleQuery(proto.Query{Kind: proto.QueryBrowse, Topic: "watched", Max: 10})
		if err != nil || len(a.Messages) != 1 {
			t.Errorf("%s: %v, %d messages", name, err, len(a.Messages))
		}
	}
	var follower string
	c.eventually("the leader alone to say that it leads", func() bool {
		lead, follower = c.roles()
		term, leads := c.node(lead).Leading()
		_, too := c.node(follower).Leading()
		return leads && term != 0 && !too
	})
	changed, cancel := c.node(follower).Watch(WatchLeader, "")
	defer cancel()
	c.stop(lead)
	c.eventually("another leader to be seen", func() bool {
		<-changed
		leader := c.node(follower).Status().Leader
		return leader != "" && leader != lead
	})
}

// A read that was passed to a leader which dies is answered by the next one.
//
//tier:unraced
func TestQueryThroughAnElection(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead, follower := c.roles()
	via := c.node(follower)
	must(t, via, Proposal{Command: publishCommand("t", "x")})
	// What no frame between nodes holds comes as well.
	keys := append([]string{"t"}, slices.Repeat([]string{"no such key"}, 600_000)...)
	a, err := via.Query(testContext(t), proto.Query{Kind: proto.QueryKeys, Stream: &proto.StreamQuery{Keys: keys}})
	if err != nil || len(a.Stream.Keys) != len(keys) || a.Stream.Keys[0].Type != proto.KeyStream {
		t.Fatalf("a large answer: %v", err)
	}
	c.stop(lead)
	for {
		// Until the others know, and through the time in which nobody leads.
		a, err := via.Query(testContext(t), proto.Query{Kind: proto.QueryBrowse, Topic: "t", Max: 10})
		if err != nil || len(a.Messages) != 1 {
			t.Fatalf("%v, %d messages", err, len(a.Messages))
		}
		if now := via.Status().Leader; now != "" && now != lead {
			return
		}
	}
}
