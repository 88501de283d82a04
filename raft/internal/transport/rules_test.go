package transport

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/wal/disk/sim"
)

// elect has a node campaign. It wins if it can: where raft's time-outs are long, nobody else does.
func (l *life) elect(t *testing.T) {
	t.Helper()
	ask := &hraft.TimeoutNowRequest{ProtocolVersion: hraft.ProtocolVersionMax}
	l.trans.Load().consumer <- hraft.RPC{Command: ask, RespChan: make(chan hraft.RPCResponse, 1)}
	l.awaitState(t, hraft.Leader)
}

// TestEachRuleOfTheGate breaks one rule of the gate at a time, on disks that stand still where it matters. A message is
// committed then that the nodes which come back after a loss of power do not have. With the rule kept it is committed
// when those disks have it, and not before.
func TestEachRuleOfTheGate(t *testing.T) {
	for _, rule := range []struct {
		name  string
		nodes int
		// frozen disks stand still while the first node publishes; back are the nodes that come back.
		frozen, back []int
		broken       func(*nodeOptions)
	}{
		{"a follower answers when its disk has it", 3, []int{1, 2}, []int{1, 2},
			func(o *nodeOptions) { o.faults = func(t *Transport) { t.faults.openFollowerGate = true } }},
		{"the leader believes when its disk has it", 3, []int{0, 2}, []int{0, 2},
			func(o *nodeOptions) { o.faults = func(t *Transport) { t.faults.openLeaderGate = true } }},
		{"a single voter waits for its disk", 1, []int{0}, []int{0},
			func(o *nodeOptions) { o.lyingLog = true }},
	} {
		for _, kept := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s/kept=%t", rule.name, kept), func(t *testing.T) {
				var names []string
				for i := range rule.nodes {
					names = append(names, nodeName(i))
				}
				voters := servers(names...)
				w := newWorld(t)
				birth := func(i int, d *sim.Disk) *life {
					o := nodeOptions{bootstrap: &voters, eager: true, stallMax: time.Hour, callTimeout: patience, config: func(c *hraft.Config) {
						c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = time.Hour, time.Hour, time.Hour
					}}
					if !kept {
						rule.broken(&o)
					}
					l := w.start(nodeName(i), d, o)
					t.Cleanup(l.stop)
					return l
				}
				var lives []*life
				for i, d := range emptyDisks()[:rule.nodes] {
					lives = append(lives, birth(i, d))
				}
				leader := lives[0]
				leader.elect(t)
				publish := func(l *life, message string) <-chan uint64 {
					applied := l.fsm.await(message)
					l.raft.Apply([]byte(message), 0)
					return applied
				}
				// Everybody follows: what comes now is not about how the nodes found each other.
				index := receive(t, publish(leader, "before"))
				for _, l := range lives {
					if err := l.fsm.reach(patient(t), index); err != nil {
						t.Fatal(err)
					}
				}
				for _, i := range rule.frozen {
					lives[i].disk.Freeze()
				}
				applied := publish(leader, "message")
				if kept {
					ctx := patient(t)
					for _, l := range lives {
						for last, _ := l.store.LastIndex(); last <= index; last, _ = l.store.LastIndex() {
							if err := pause(ctx, time.Millisecond); err != nil {
								t.Fatal(err)
							}
						}
					}
					none(t, applied, "committed without the disks")
					for _, i := range rule.frozen {
						lives[i].disk.Thaw()
					}
				}
				receive(t, applied)
				disks := make([]*sim.Disk, len(lives))
				for i, l := range lives {
					disks[i] = l.cutPower(false)
				}
				var next *life
				var most uint64
				for _, i := range rule.back {
					l := birth(i, disks[i])
					if last, _ := l.store.LastIndex(); last > most {
						next, most = l, last // the others may not vote for anyone who has less
					}
				}
				next.elect(t)
				receive(t, publish(next, "after"))
				found := slices.ContainsFunc(next.fsm.sequence(), func(s string) bool { return strings.HasSuffix(s, ":message") })
				if found != kept {
					t.Errorf("the message that was committed is there: %t", found)
				}
			})
		}
	}
}
