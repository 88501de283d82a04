package compat

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// largeGroup is the group "g" of stream "s" on one node.
type largeGroup struct {
	*testing.B
	node *raft.Node
}

func (g largeGroup) do(c proto.Command) raft.Reply {
	r, err := g.node.Propose(g.Context(), raft.Proposal{Command: c.AppendTo(nil)})
	if err != nil || r.Code != errs.OK {
		g.Errorf("%T: %v, %v", c, r.Code, err)
	}
	return r
}

// fill leaves a million retries that expire in an hour.
func (g largeGroup) fill(ordered bool) {
	g.do(&proto.GroupSet{Topic: "s", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 5, Park: settings.On, Ordered: ordered}})
	for batch := range 1000 {
		publish := &proto.Publish{Topic: "s"}
		for i := range 1000 {
			key := []proto.Header{{Name: proto.HeaderKey, Value: strconv.Itoa(1000*batch + i)}}
			publish.Messages = append(publish.Messages, proto.NewMessage{Retention: time.Hour, Body: []byte("x"), Headers: key})
		}
		g.do(publish)
		release := &proto.Settle{Topic: "s", Group: "g", Op: proto.Release, Visibility: 50 * time.Minute}
		for _, d := range g.do(&proto.Receive{Topic: "s", Group: "g", Max: 1000, Visibility: time.Minute}).Deliveries {
			release.Receipts = append(release.Receipts, d.Receipt)
		}
		g.do(release)
	}
}

// longestPublish publishes to another topic during an action.
func (g largeGroup) longestPublish(action func()) time.Duration {
	ctx, stop := context.WithCancel(g.Context())
	defer stop()
	result := make(chan time.Duration, 1)
	go func() {
		var longest time.Duration
		for ctx.Err() == nil {
			began := time.Now()
			g.do(&proto.Publish{Topic: "other", Messages: make([]proto.NewMessage, 1)})
			longest = max(longest, time.Since(began))
		}
		result <- longest
	}()
	action()
	stop()
	return <-result
}

// BenchmarkStall reports how long other topics wait when commands meet a cleanup or a mass expiry. Run it with -benchtime 1x.
func BenchmarkStall(b *testing.B) {
	const read = "XREADGROUP GROUP g c COUNT 1 STREAMS s >"
	changes := map[string]proto.Command{
		"limit":  &proto.GroupSet{Topic: "s", Group: "g", Only: proto.OnlyMaxDeliveries, Settings: &proto.GroupSettings{MaxDeliveries: 1}},
		"seek":   &proto.GroupSet{Topic: "s", Group: "g", Seek: true},
		"expiry": &proto.Advance{By: 2 * time.Hour},
	}
	pipelines := map[string][]string{
		"read":    {read},
		"claim":   {"XCLAIM s g c 1000 1-1"},
		"query":   {"XINFO GROUPS s"},
		"admin":   {"XGROUP SETID s g $"},
		"ack":     {"XACK s g 1-1"},
		"renewal": {"XCLAIM s g c 0 1-1 JUSTID"},
		"multi":   {"MULTI", read, "EXEC"},
		"script":  {"EVAL redis.call('xreadgroup','group','g','c','count',1,'streams',KEYS[1],'>') 1 s"},
		"ordered": {"XADD s * f v"},
	}
	for cause, change := range changes {
		for name, pipeline := range pipelines {
			b.Run(cause+"/"+name, func(b *testing.B) {
				g := largeGroup{b, nodetest.Start(b, 1)[0]}
				_, addr := start(b, Options{Backend: g.node})
				g.fill(name == "ordered")
				c := dial(b, addr)
				stall := g.longestPublish(func() {
					g.do(change)
					for _, command := range pipeline {
						c.raw(string(encodeCommand(strings.Fields(command)...)))
						if reply := c.reply(); strings.HasPrefix(reply, "-") {
							b.Errorf("%s: %s", command, reply)
						}
					}
				})
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(stall.Seconds(), "s-stall")
			})
		}
	}
}
