package deadletter

import (
	"cmp"
	"context"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// batchBytesMax bounds the notices in one publish, so that it does not hold up other clients.
const batchBytesMax = 256 << 10

// serve announces a group's dead letters. It passes over one that cannot be read, and returns that error at the end.
// Its pages start small and grow, because even a refused publish is written to the log.
func (r *Relay) serve(ctx context.Context, g *proto.GroupInfo) error {
	if g.Parked == 0 { // in an idle group, only a command makes a dead letter of an expired lease
		if err := r.mark(ctx, g, nil); err != nil {
			return err
		}
	}
	sealer := proto.NewSealer(r.backend.Secret())
	var skipped error
	var to routes
	q := query.Unannounced{Topic: g.Topic, Group: g.Name, Max: 1}
	for done, more := 0, true; more && done < turnMax; q.Max = min(8*q.Max, pageMax) {
		a, err := query.With(r.backend.StaleQuery, q)
		if err != nil || len(a.Parked) == 0 {
			return cmp.Or(err, skipped)
		}
		p := page{relay: r, target: settings.DeadLetterTopic(&a.Group.Settings)}
		if p.target == "" {
			return nil
		}
		if to.topic != p.target {
			if to, err = readRoutes(ctx, r.subscriptions, p.target); err != nil {
				return err
			}
		}
		var notices []notice
		for _, dead := range p.load(a.Parked) {
			if dead.Delivery.Gone || isNotice(&dead.Delivery) {
				p.done = append(p.done, dead.Delivery.Receipt)
			} else {
				notices = append(notices, newNotice(sealer, g, &dead, to))
			}
		}
		// The mark follows a failure too, because it also finds the group's further dead letters.
		err = p.publish(ctx, notices)
		if err = cmp.Or(err, r.mark(ctx, g, p.done)); err != nil {
			return err
		}
		q.From, more, done, skipped = a.Next, a.Next != 0, done+len(p.done), cmp.Or(skipped, p.skipped)
	}
	return skipped
}

func (r *Relay) mark(ctx context.Context, g *proto.GroupInfo, done []proto.Receipt) error {
	return failure(r.backend.Propose(ctx, proposal(&proto.Announced{Topic: g.Topic, Group: g.Name, Receipts: done})))
}

// A page is the work on the result of one query.
type page struct {
	relay  *Relay
	target string
	// done lists the dead letters that have their notice, or need none.
	done []proto.Receipt
	// skipped is the error of a dead letter that cannot be read.
	skipped error
}

// load reads the dead letters' messages, and returns those that are readable or gone.
func (p *page) load(dead []proto.ParkedMessage) []proto.ParkedMessage {
	var messages []proto.Delivery
	for i := range dead {
		if !dead[i].Delivery.Gone {
			messages = append(messages, dead[i].Delivery)
		}
	}
	if err := p.relay.backend.Load(messages); err != nil && errs.CodeOf(err) != errs.MessageNotFound {
		if half := len(dead) / 2; half > 0 {
			return slices.Concat(p.load(dead[:half]), p.load(dead[half:]))
		}
		p.skipped = err
		return nil
	}
	for i := range dead {
		if !dead[i].Delivery.Gone {
			dead[i].Delivery, messages = messages[0], messages[1:]
		}
	}
	return dead
}

// publish sends notices in order. It halves a batch that does not fit, because a cell stores all of it or nothing.
func (p *page) publish(ctx context.Context, notices []notice) error {
	if len(notices) == 0 {
		return nil
	}
	notices, err := p.send(ctx, notices)
	switch code, half := errs.CodeOf(err), len(notices)/2; {
	case code != errs.TopicFull && code != errs.MessageTooLarge:
		return err
	case half > 0:
		if err := p.publish(ctx, notices[:half]); err != nil {
			return err
		}
		return p.publish(ctx, notices[half:])
	case code == errs.MessageTooLarge && notices[0].shorten():
		return p.publish(ctx, notices)
	}
	return err
}

// send publishes one batch, and returns the notices that it has not stored.
func (p *page) send(ctx context.Context, notices []notice) (failed []notice, _ error) {
	batch, size := proto.Publish{Topic: p.target}, 0
	for i := range notices {
		batch.Messages, size = append(batch.Messages, notices[i].message), size+notices[i].size()
	}
	if len(notices) > 1 && size > batchBytesMax {
		return notices, errs.Of(errs.MessageTooLarge)
	}
	reply, err := p.relay.backend.ProposeAll(ctx, proposal(&batch))
	if err = failure(reply, err); err != nil {
		return notices, err
	}
	for i := range notices {
		if i < len(reply.Codes) && reply.Codes[i] != errs.OK { // a topic in several cells can take a part of a batch
			failed, err = append(failed, notices[i]), errs.Of(reply.Codes[i])
			continue
		}
		p.done = append(p.done, notices[i].parking)
		p.relay.sent.Inc()
	}
	return failed, err
}

func proposal(c proto.Command) raft.Proposal {
	return raft.Proposal{Command: c.AppendTo(nil), Timeout: commandTimeout}
}

// failure returns a proposal's error, or the engine's refusal.
func failure(reply raft.Reply, err error) error {
	if err == nil && reply.Code != errs.OK {
		return errs.Of(reply.Code)
	}
	return err
}
