package gateway

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
)

const (
	// scratchPrefix begins every key of a rehearsal and opens its hash tag. The gateway's access string covers it.
	scratchPrefix = probePrefix + "rehearsal:{"
	// scratchName is the group, idempotency key and body of a rehearsal's messages.
	scratchName = "rehearsal"
	// stepTimeout bounds a step of a rehearsal, and briefly is the delay or lease whose end it awaits.
	stepTimeout = 20 * time.Second
	briefly     = 200 * time.Millisecond
)

// Rehearse runs each queue operation on scratch keys of the upstream, and then deletes them, even if ctx has ended. It touches no
// other key. It calls report with the result of each step, and returns an error if any failed.
func Rehearse(ctx context.Context, o Options, report func(step string, err error)) error {
	o.MaxDeliveries, o.Park = 2, settings.On
	g, err := newGateway(ctx, o)
	if err != nil {
		return err
	}
	defer g.Close()
	prefix := scratchPrefix + rand.Text() + "}:"
	g.tasks.key = prefix + "tasks"
	keys, failed := []string{g.tasks.key}, []string(nil)
	run := func(ctx context.Context, name string, step func(*rehearsal)) {
		ctx, cancel := context.WithTimeout(ctx, stepTimeout)
		defer cancel()
		r := rehearsal{g: g, ctx: ctx, topic: prefix + name, err: ctx.Err()}
		step(&r)
		keys = slices.Concat(keys, keysOf(r.topic, scratchName), []string{keyIndex(r.topic), idempotencyKey(r.topic, "", scratchName)})
		report(name, r.err)
		if r.err != nil {
			failed = append(failed, name)
		}
	}
	for _, step := range rehearsalSteps {
		run(ctx, step.name, step.run)
	}
	run(context.WithoutCancel(ctx), "clean up", func(r *rehearsal) {
		if err := g.deleteKeys(r.ctx, keys); err != nil {
			r.err = fmt.Errorf("delete the keys %s* yourself: %w", prefix, err)
		}
	})
	if len(failed) > 0 {
		return fmt.Errorf("the rehearsal failed at: %s", strings.Join(failed, ", "))
	}
	return nil
}

// Each step has a topic of its own, so that it runs whatever the others did.
var rehearsalSteps = []struct {
	name string
	run  func(*rehearsal)
}{
	{"publish", func(r *rehearsal) {
		r.publish(proto.NewMessage{})
		r.publish(proto.NewMessage{Key: scratchName})
		r.check(r.publish(proto.NewMessage{Key: scratchName}).Kind == proto.KindDuplicate, "an idempotency key was stored twice")
	}},
	{"delay", func(r *rehearsal) {
		r.byID(r.publish(proto.NewMessage{Delay: time.Minute}), errs.NotYetVisible)
		r.publish(proto.NewMessage{Delay: briefly})
		r.receive(time.Minute)
		r.do(func() error { _, err := r.g.tasks.exchange(r.ctx); return err })
		r.do(func() error { _, err := r.g.promoteDelayed(r.ctx, task{0, r.topic}); return err })
	}},
	{"receive", func(r *rehearsal) {
		id := r.publish(proto.NewMessage{})
		page := r.query(query.Peek{Topic: r.topic, Group: scratchName, Max: 10})
		r.check(len(page.Messages) == 1, "a peek did not show the message")
		r.receive(time.Minute)
		r.byID(id, errs.LeasedElsewhere)
		r.byID(r.publish(proto.NewMessage{}), errs.OK)
	}},
	{"extend", func(r *rehearsal) {
		r.publish(proto.NewMessage{})
		r.settle(r.receive(time.Minute), proto.Extend, briefly)
		r.check(r.receive(time.Minute).Count == 2, "the second delivery was not counted")
	}},
	{"acknowledge", func(r *rehearsal) {
		id := r.publish(proto.NewMessage{})
		r.settle(r.receive(time.Minute), proto.Acknowledge, 0)
		r.byID(id, errs.AlreadyAcknowledged)
	}},
	{"expire", func(r *rehearsal) {
		r.propose(&proto.Receive{Topic: r.topic, Group: scratchName, Max: 1, Visibility: time.Minute}, errs.OK, 0)
		id := r.publish(proto.NewMessage{Key: scratchName, Retention: time.Second})
		syncutil.Sleep(r.ctx, time.Second+briefly)
		r.byID(id, errs.MessageNotFound)
		r.do(func() error { _, err := r.g.expire(r.ctx, task{-sweepSlack, r.topic}); return err })
		r.check(r.length() == 0, "the expired message was not deleted")
	}},
	{"park", func(r *rehearsal) {
		r.publish(proto.NewMessage{})
		r.receive(briefly)
		r.settle(r.receive(time.Minute), proto.Release, 0)
		page := r.query(query.DeadLetters{Topic: r.topic, Group: scratchName, Max: 10})
		r.check(len(page.Parked) == 1, "the dead letter was not listed")
		r.propose(&proto.Parked{Topic: r.topic, Group: scratchName, Op: proto.Redrive, Max: 1}, errs.OK, 0)
		r.receive(time.Minute)
	}},
}

// rehearsal is one step in progress. After the first error its methods do nothing.
type rehearsal struct {
	g     *Gateway
	ctx   context.Context
	topic string
	err   error
}

func (r *rehearsal) do(f func() error) {
	if r.err == nil {
		r.err = f()
	}
}

func (r *rehearsal) check(ok bool, failure string) {
	if r.err == nil && !ok {
		r.err = errors.New(failure)
	}
}

func (r *rehearsal) propose(c proto.Command, want errs.Code, wait time.Duration) (reply raft.Reply) {
	if r.err == nil {
		reply, r.err = r.g.Propose(r.ctx, raft.Proposal{Command: c.AppendTo(nil), Wait: wait})
	}
	got := cmp.Or(reply.Code, cmp.Or(reply.Codes...))
	r.check(got == want, fmt.Sprintf("the result was %q instead of %q", got, want))
	return reply
}

func (r *rehearsal) query[A any, R query.Request[A]](q R) (a A) {
	if r.err == nil {
		a, r.err = query.Read(r.ctx, r.g, q)
	}
	return a
}

func (r *rehearsal) publish(m proto.NewMessage) proto.MessageID {
	m.Body, m.ContentType, m.Retention = []byte(scratchName), "text/plain", cmp.Or(m.Retention, time.Hour)
	return cmp.Or(r.propose(&proto.Publish{Topic: r.topic, Messages: []proto.NewMessage{m}}, errs.OK, 0).Published.IDs...)
}

// receive long-polls for one message.
func (r *rehearsal) receive(lease time.Duration) (d proto.Delivery) {
	if ds := r.propose(&proto.Receive{Topic: r.topic, Group: scratchName, Max: 1, Visibility: lease}, errs.OK, stepTimeout/2).Deliveries; len(ds) == 1 {
		d = ds[0]
	}
	r.check(string(d.Body) == scratchName, "the message was not delivered")
	return d
}

func (r *rehearsal) byID(id proto.MessageID, want errs.Code) {
	r.propose(&proto.ReceiveID{Topic: r.topic, Group: scratchName, ID: id, Visibility: time.Minute}, want, 0)
}

func (r *rehearsal) settle(d proto.Delivery, op proto.SettleOp, lease time.Duration) {
	r.propose(&proto.Settle{Topic: r.topic, Group: scratchName, Op: op, Visibility: lease, Receipts: []proto.Receipt{d.Receipt}}, errs.OK, 0)
}

func (r *rehearsal) length() (n int64) {
	if r.err == nil {
		r.err = r.g.up.call(r.ctx, true, func(c valkey.Client) (err error) {
			n, err = c.Do(r.ctx, c.B().Xlen().Key(r.topic).Build()).AsInt64()
			return err
		})
	}
	return n
}

// deleteKeys overwrites keys with expired values, because the gateway's access string does not include DEL.
func (g *Gateway) deleteKeys(ctx context.Context, keys []string) error {
	return g.up.call(ctx, true, func(c valkey.Client) (err error) {
		commands := make([]valkey.Completed, len(keys))
		for i, key := range keys {
			commands[i] = c.B().Set().Key(key).Value("").PxatMillisecondsTimestamp(1).Build()
		}
		for _, result := range c.DoMulti(ctx, commands...) {
			err = cmp.Or(err, result.Error())
		}
		return err
	})
}
