package push

import (
	"bytes"
	"fmt"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/wire"
)

// missingPack is a node that cannot read a topic's first message until back is set.
type missingPack struct {
	*raft.Node
	back *atomic.Bool
}

func (n missingPack) Load(ds []proto.Delivery) error {
	for i := range ds {
		if ds[i].Receipt.Offset == 0 && !n.back.Load() {
			return integrity.ErrUnavailable
		}
	}
	return n.Node.Load(ds)
}

func TestUnreadableMessageKeepsItsDeliveryAndHoldsUpNoOther(t *testing.T) {
	t.Parallel()
	for name, batchSize := range map[string]*int64{"single": nil, "batch": new(int64(10))} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node := missingPack{nodetest.Start(t, 1)[0], new(atomic.Bool)}
			r, app := newRigWith(t, node.Node, node, loopback), newEndpointServer(t)
			r.publish("t", "unreadable", "Content-Type", "text/plain")
			r.publish("t", "intact", "Content-Type", "text/plain")
			r.create(wire.Subscription{Topic: "t", ConsumerGroup: "g", URL: app.URL, BatchSize: batchSize, MaxDeliveries: new(int64(1))})
			for i, body := range []string{"intact", "unreadable"} {
				p := app.next()
				if !bytes.Contains(p.body, []byte(body)) {
					t.Fatalf("got %s, want %s", p.body, body)
				}
				if batchSize == nil {
					r.ack(p)
				}
				p.reply(204)
				until(t, "the end of all leases", func() error {
					if g := r.group("t", "g"); g.Inflight != 0 || g.Acknowledged != uint64(i+1) {
						return fmt.Errorf("%+v", g)
					}
					return nil
				})
				node.back.Store(true)
				r.advance(integrity.RedeliveryDelay)
			}
		})
	}
}
