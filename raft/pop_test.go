package raft

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/testenv"
)

func callOf(line string) *proto.Call {
	c := new(proto.Call)
	for word := range strings.FieldsSeq(line) {
		c.Args = append(c.Args, []byte(word))
	}
	return c
}

func popCommand(line string) []byte { return (&proto.BlockingCall{Call: *callOf(line)}).AppendTo(nil) }

// popped returns the element of a reply to BLPOP, or "" for none.
func popped(t *testing.T, r Reply, err error) string {
	if err != nil || r.Code != errs.OK {
		t.Errorf("pop: %v, %v", r.Code, err)
	}
	if r.Stream == nil {
		return ""
	}
	v, err := kv.Decode(r.Stream.Value)
	if err != nil || len(v.Items) != 2 {
		t.Errorf("pop: %+v, %v", v, err)
		return ""
	}
	return string(v.Items[1].Bytes)
}

// R13: pops that wait through different nodes write nothing, keep their order on a new leader, and are served in that order.
func TestBlockedPopsKeepTheirOrder(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.test.parkSlice = time.Hour })
	c.start(founders...)
	c.inSync(3)
	lead := c.leader()
	must(t, c.node(lead), Proposal{Command: callOf("rpush other x").AppendTo(nil)})
	before := c.node(lead).Status()
	const waiters = 6
	got := make([]string, waiters)
	var wg sync.WaitGroup
	for i := range waiters {
		began := time.Now()
		wg.Go(func() {
			r, err := c.node(founders[i%3]).Propose(testContext(t), Proposal{Command: popCommand("blpop empty q 0"), Wait: time.Hour})
			got[i] = popped(t, r, err)
		})
		// A forwarded pop tells its age, so its place on the next leader is only as exact as the network is fast.
		c.eventually("a blocked pop", func() bool { return c.parked() == i+1 && time.Since(began) > 20*time.Millisecond })
	}
	if after := c.node(lead).Status(); after.Term == before.Term && after.AppliedIndex-before.AppliedIndex >= waiters {
		t.Errorf("%d waiting pops took %d entries", waiters, after.AppliedIndex-before.AppliedIndex)
	}
	must(t, c.node(lead), Proposal{Command: callOf("rpush q 0").AppendTo(nil)})
	move := proto.Exec{Ops: []proto.ExecOp{{Command: callOf("rpush source 1 2")}, {Command: &proto.KeyRename{From: "source", To: "q"}}}}
	c.eventually("the first to be served", func() bool { return c.parked() == waiters-1 })
	must(t, c.node(lead), Proposal{Command: move.AppendTo(nil)}) // no push names the key
	c.eventually("two more to be served", func() bool { return c.parked() == waiters-3 })
	undisturbed := c.node(lead).Status().Term == before.Term
	next := c.leaderBut(lead)
	c.eventually("the pops to move", func() bool { return c.node(next).replica.Service.Parked() == waiters-3 || c.leader() != next })
	must(t, c.node(next), Proposal{Command: callOf("rpush q 3 4 5").AppendTo(nil)})
	wg.Wait()
	all := strings.Join(got, "")
	if undisturbed && !strings.HasPrefix(all, "012") || len(all) != waiters || strings.Trim("012345", all) != "" {
		t.Errorf("served %q", got)
	}
	c.agree()
}

// Pops time out and are stopped while elements arrive and the leader changes. Each element is popped once or stays in the list.
func TestStoppedPopsLoseNothing(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	const elements = 200
	seed := testenv.Seed(t)
	var mu sync.Mutex
	seen := map[string]int{}
	pushed := make(chan struct{})
	var wg sync.WaitGroup
	for i := range 6 {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(seed, uint64(i)))
			for last := false; !t.Failed(); {
				stop := make(chan struct{})
				select {
				case <-pushed:
					last = true
				default:
					time.AfterFunc(time.Duration(rng.IntN(4000))*time.Microsecond, func() { close(stop) })
				}
				wait := time.Duration(1+rng.IntN(4000)) * time.Microsecond
				r, err := c.node(founders[i%3]).Propose(testContext(t), Proposal{Command: popCommand("blpop q 0"), Wait: wait, Stop: stop})
				element := popped(t, r, err)
				if element == "" && last { // a pop does not time out while the list has elements
					return
				}
				mu.Lock()
				seen[element]++
				mu.Unlock()
			}
		})
	}
	for i := range elements {
		must(t, c.node(founders[i%3]), Proposal{Command: callOf(fmt.Sprint("rpush q ", i)).AppendTo(nil)})
		if i == elements/2 {
			c.leaderBut(c.leader())
		}
	}
	close(pushed)
	wg.Wait()
	for i := range elements {
		if n := seen[fmt.Sprint(i)]; n != 1 {
			t.Errorf("element %d was popped %d times", i, n)
		}
	}
	c.eventually("no pop to be left", func() bool { return c.parked() == 0 })
	c.agree()
}
