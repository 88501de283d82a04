package bench

import (
	"bytes"
	"context"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// Node is the interface that in-process workloads use. *raft.Node implements it.
type Node interface {
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	Submit(p raft.Proposal, done func(raft.Reply, error))
}

var _ Node = (*raft.Node)(nil)

// NodeDriver drives a node from inside its process, which measures replication without a protocol. Commands are encoded in advance, so the
// driver itself adds almost no cost.
type NodeDriver struct {
	Node     Node
	Workload Workload

	requests *requests
}

// Prepare encodes the commands that publishers propose. Call it once, before using the driver.
func (d *NodeDriver) Prepare() {
	if d.Workload.Publishers > 0 {
		d.requests = prepare(d.Workload, d.command)
	}
}

func (d *NodeDriver) command(topic string, bodies [][]byte) request {
	publish := proto.Publish{Topic: topic, Messages: make([]proto.NewMessage, len(bodies))}
	room := 64 + len(topic)
	for i, body := range bodies {
		publish.Messages[i] = proto.NewMessage{ContentType: wire.MediaOctets, Retention: d.Workload.Retention, Body: body}
		if d.Workload.Keyed {
			publish.Messages[i].Key = keyPlaceholder
		}
		room += len(body) + 64
	}
	return request{body: publish.AppendTo(make([]byte, 0, room))}
}

// Publisher implements Driver.
func (d *NodeDriver) Publisher(i int) (Publisher, error) {
	p := &nodePublisher{d: d, feed: d.requests.feed(i)}
	if d.Workload.AllZones {
		p.require = raft.AllZones
	}
	return p, nil
}

type nodePublisher struct {
	d *NodeDriver
	*feed
	require raft.Require
}

// proposal returns the next publish request and its Raft proposal. The node keeps a reference to the command's bytes, so they are
// copied if their buffer will be reused.
func (p *nodePublisher) proposal(due time.Time) (request, raft.Proposal) {
	req := p.take(due)
	command := req.body
	if len(req.marks)+len(req.keys) > 0 {
		command = bytes.Clone(command)
	}
	return req, raft.Proposal{Command: command, Require: p.require}
}

// Publish implements Publisher.
func (p *nodePublisher) Publish(ctx context.Context, due time.Time) (Ack, error) {
	req, proposal := p.proposal(due)
	reply, err := p.d.Node.Propose(ctx, proposal)
	if err = failed(reply, err); err != nil {
		return Ack{Stamp: p.stamp}, err
	}
	return p.ack(req, reply.Zones), nil
}

// Send implements Pipeline.
func (p *nodePublisher) Send(_ context.Context, due time.Time, done func(Ack, error)) error {
	req, proposal := p.proposal(due)
	ack := p.ack(req, 0)
	ended := func(reply raft.Reply, err error) {
		if err = failed(reply, err); err != nil {
			done(Ack{}, err)
			return
		}
		ack.Zones = reply.Zones
		done(ack, nil)
	}
	p.d.Node.Submit(proposal, ended)
	return nil
}

// failed returns err, or the reply's code as an error if it is not OK.
func failed(reply raft.Reply, err error) error {
	if err == nil && reply.Code != errs.OK {
		return errs.Of(reply.Code)
	}
	return err
}

// Close implements Publisher.
func (p *nodePublisher) Close() error { return nil }

// Consumer implements Driver.
func (d *NodeDriver) Consumer(i int, found func(body []byte)) (Consumer, error) {
	topic, group := d.Workload.Consumes(i)
	receive := proto.Receive{
		Topic: topic, Group: group, Max: min(d.Workload.ReceiveMax, limits.ReceiveBatchMax), Visibility: limits.VisibilityDefault,
	}
	return &nodeConsumer{d: d, topic: topic, group: group, found: found, receive: receive.AppendTo(nil)}, nil
}

type nodeConsumer struct {
	d        *NodeDriver
	topic    string
	group    string
	found    func(body []byte)
	receive  []byte
	receipts []proto.Receipt
}

// Receive implements Consumer.
func (c *nodeConsumer) Receive(ctx context.Context) (int, error) {
	c.receipts = c.receipts[:0]
	reply, err := c.d.Node.Propose(ctx, raft.Proposal{Command: bytes.Clone(c.receive), Wait: receiveWait})
	if err = failed(reply, err); err != nil {
		return 0, err
	}
	for i := range reply.Deliveries {
		c.receipts = append(c.receipts, reply.Deliveries[i].Receipt)
		if c.found != nil {
			c.found(reply.Deliveries[i].Body)
		}
	}
	return len(c.receipts), nil
}

// Settle implements Consumer.
func (c *nodeConsumer) Settle(ctx context.Context) (int, error) { return c.settle(ctx, c.receipts) }

// Overlap implements Overlapper.
func (c *nodeConsumer) Overlap() func(ctx context.Context) (int, error) {
	receipts := c.receipts
	c.receipts = nil
	return func(ctx context.Context) (int, error) { return c.settle(ctx, receipts) }
}

func (c *nodeConsumer) settle(ctx context.Context, receipts []proto.Receipt) (int, error) {
	settle := proto.Settle{
		Topic: c.topic, Group: c.group, Op: proto.Acknowledge, Receipts: receipts,
	}
	reply, err := c.d.Node.Propose(ctx, raft.Proposal{Command: settle.AppendTo(nil)})
	if err = failed(reply, err); err != nil {
		return 0, err
	}
	done := 0
	for _, code := range reply.Codes {
		if code == errs.OK {
			done++
		} else {
			err = errs.Of(code)
		}
	}
	return done, err
}

// Close implements Consumer.
func (c *nodeConsumer) Close() error { return nil }
