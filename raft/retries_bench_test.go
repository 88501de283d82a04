package raft_test

import (
	"flag"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/raft"
)

var (
	retries       = flag.Int("retries", 300_000, "waiting retries and dead letters of BenchmarkRetries; the target is stated for 5000000")
	retriesMemory = flag.Int64("retries.memory", 256, "--memory of BenchmarkRetries in MiB; 256 is the default on a machine with 1 GiB")
)

// peakMemory is the highest resident size that this process has had, in MiB.
func peakMemory(b *testing.B) float64 {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		b.Skip(err)
	}
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	kib, err := strconv.ParseFloat(strings.Fields(rest)[0], 64)
	if err != nil {
		b.Fatal(err)
	}
	return kib / 1024
}

// retryNode is a single node with one group of one topic.
type retryNode struct {
	*raft.Node
	b   *testing.B
	cfg raft.Config
}

func (n *retryNode) start() {
	var err error
	if n.Node, err = raft.Start(n.b.Context(), n.cfg); err != nil {
		n.b.Fatal(err)
	}
	for tick := time.Tick(2 * time.Millisecond); n.Ready() != nil; <-tick {
		if err := n.Err(); err != nil {
			n.b.Fatal(err)
		}
	}
}

func (n *retryNode) do(c proto.Command) raft.Reply {
	r, err := n.Propose(n.b.Context(), raft.Proposal{Command: c.AppendTo(nil), Timeout: time.Minute})
	if err != nil || r.Code != errs.OK {
		n.b.Fatalf("%T: %v, %v", c, r.Code, err)
	}
	return r
}

func (n *retryNode) set(s proto.GroupSettings) {
	n.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &s})
}

func (n *retryNode) receive(most int, lease time.Duration) []proto.Delivery {
	return n.do(&proto.Receive{Topic: "t", Group: "g", Max: most, Visibility: lease}).Deliveries
}

func (n *retryNode) settle(op proto.SettleOp, delay time.Duration, ds []proto.Delivery) {
	c := &proto.Settle{Topic: "t", Group: "g", Op: op, Visibility: delay}
	for i := range ds {
		c.Receipts = append(c.Receipts, ds[i].Receipt)
	}
	n.do(c)
}

// fill publishes and receives count messages of 100 bytes, 2000 at a time, and hands their deliveries to then. They must all be new.
func (n *retryNode) fill(count int, lease time.Duration, then func([]proto.Delivery)) {
	for ; count > 0; count -= 2000 {
		p := &proto.Publish{Topic: "t", Messages: make([]proto.NewMessage, min(count, 2000))}
		for i := range p.Messages {
			p.Messages[i] = proto.NewMessage{Retention: 24 * time.Hour, Body: make([]byte, 100)}
		}
		n.do(p)
		ds := n.receive(len(p.Messages), lease)
		if len(ds) != len(p.Messages) || ds[0].Count != 1 || ds[len(ds)-1].Count != 1 {
			n.b.Fatalf("%d deliveries for %d new messages, or retries among them", len(ds), len(p.Messages))
		}
		then(ds)
	}
}

func (n *retryNode) timed(name string, f func()) {
	start := time.Now()
	f()
	n.b.ReportMetric(float64(time.Since(start).Microseconds())/1000, name+"-ms")
	n.b.Logf("%s: %v, peak %.0f MiB", name, time.Since(start), peakMemory(n.b))
}

// BenchmarkRetries fills one group with dead letters that outlive their messages, released messages and expired leases, a third each. It
// reports the peak memory of the node, checks that a new message comes first, also after a restart, and times what works on all of them.
//
//	go test ./raft -run '^$' -bench Retries -benchtime 1x -retries 5000000
func BenchmarkRetries(b *testing.B) {
	third := (*retries + 2) / 3
	for b.Loop() {
		addr, err := freeport.Address()
		if err != nil {
			b.Fatal(err)
		}
		n := &retryNode{b: b, cfg: raft.Config{Name: "n1", Dir: b.TempDir(), PeerAddr: addr, DiskReserve: 1 << 20, VirtualClock: true, MemoryBudget: *retriesMemory << 20}}
		n.cfg.Peers = []raft.Peer{{Name: "n1", Addr: n.cfg.PeerAddr}}
		n.start()
		b.Cleanup(func() { _ = n.Close() })
		newFirst := func() {
			n.fill(1, time.Minute, func(ds []proto.Delivery) { n.settle(proto.Acknowledge, 0, ds) })
		}
		counts := func(waiting, parked int) {
			a, err := n.Query(b.Context(), proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g"})
			if err != nil || a.Groups[0].Unsettled != waiting || a.Groups[0].Parked != parked {
				b.Fatalf("%+v, %v; want %d waiting and %d parked", a.Groups, err, waiting, parked)
			}
		}
		parking := proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: 14 * 24 * time.Hour}
		n.set(parking)
		n.timed("fill-parked", func() {
			n.fill(third, time.Minute, func(ds []proto.Delivery) { n.settle(proto.Release, 0, ds) })
		})
		n.set(proto.GroupSettings{})
		rng := rand.New(rand.NewPCG(1, 1))
		n.timed("fill-waiting", func() {
			n.fill(third, time.Minute, func(ds []proto.Delivery) {
				n.settle(proto.Release, 2*time.Hour-time.Duration(rng.IntN(600))*time.Second, ds)
			})
			for left := third; left > 0; left -= limits.UnsettledPerGroupMax {
				n.fill(min(left, limits.UnsettledPerGroupMax), time.Second, func([]proto.Delivery) {})
				n.do(&proto.Advance{By: time.Second})
			}
		})
		n.timed("new-message", newFirst)
		n.timed("group-info", func() { counts(2*third, third) })
		n.timed("state-hash", func() { n.StateHash() })
		b.ReportMetric(peakMemory(b), "filled-peak-MiB")

		if err := n.Close(); err != nil {
			b.Fatal(err)
		}
		n.timed("restart", n.start)
		newFirst()
		n.timed("100000-retries", func() {
			for range min(third, 100_000) / 1000 {
				ds := n.receive(1000, time.Minute)
				if len(ds) != 1000 || ds[0].Count != 2 {
					b.Fatalf("%d retries", len(ds))
				}
				n.settle(proto.Release, 2*time.Hour, ds)
			}
		})
		n.timed("park-waiting", func() { n.set(parking) })
		counts(0, 3*third)
		n.timed("purge", func() { n.do(&proto.Purge{Topic: "t"}) })
		counts(0, 0)
		b.ReportMetric(peakMemory(b), "peak-MiB")
	}
}
