package queue

import (
	"hash/crc32"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/keyed"
	"tercet.dev/tercet/engine/internal/messages/delay"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

// The functions of this file load the payloads of what a query has found. They run without the shard's lock, so a
// message may have been deleted meanwhile.

// messagePage is a page without payloads, and an estimate of the size of each message.
type messagePage struct {
	query.MessagePage
	sizes []uint64
}

// load cuts the page to the size of one answer, and loads it.
func (p *messagePage) load(sh *shard.Shard) error {
	total := uint64(0)
	for i, n := range p.sizes {
		total += proto.RecordSize(n)
		if total > proto.AnswerBytes && i > 0 {
			p.Messages, p.Next, p.More = p.Messages[:i], p.Messages[i].Receipt.Offset, true
			break
		}
	}
	return loadRemaining(sh, p.Messages)
}

// loadRemaining is loadAll for a list, in which a deleted message is only marked as Gone.
func loadRemaining(sh *shard.Shard, messages []proto.Delivery) error {
	if err := loadAll(sh, messages); errs.CodeOf(err) != errs.MessageNotFound {
		return err
	}
	return nil
}

func loadAll(sh *shard.Shard, messages []proto.Delivery) error {
	if len(messages) == 0 {
		return nil
	}
	err := sh.Topics.LoadAll(messages) // LoadDeliveries would take DBMu a second time
	if errs.CodeOf(err) == errs.MessageNotFound {
		return errs.Of(errs.MessageNotFound)
	}
	return err
}

// matching drops the messages that are gone, or that fail the filter's header condition.
func matching(messages []proto.Delivery, f proto.MessageFilter) []proto.Delivery {
	matches := func(h proto.Header) bool { return h.Name == f.Header && (f.Value == "" || h.Value == f.Value) }
	return slices.DeleteFunc(messages, func(d proto.Delivery) bool {
		return d.Gone || f.Header != "" && !slices.ContainsFunc(d.Headers, matches)
	})
}

func loadPeek(sh *shard.Shard, _ query.Peek, p messagePage) (query.MessagePage, error) {
	err := p.load(sh)
	p.Messages = matching(p.Messages, proto.MessageFilter{})
	return p.MessagePage, err
}

func loadBrowse(sh *shard.Shard, r query.Browse, p messagePage) (query.MessagePage, error) {
	err := p.load(sh)
	p.Messages = matching(p.Messages, r.Filter)
	for i := range p.Messages {
		receipt := &p.Messages[i].Receipt
		*receipt = proto.Receipt{Shard: receipt.Shard, Offset: receipt.Offset}
	}
	return p.MessagePage, err
}

func loadDelayed(sh *shard.Shard, r query.Delayed, p delay.Page) (query.DelayedPage, error) {
	err := loadRemaining(sh, p.Messages)
	return query.DelayedPage{Messages: matching(p.Messages, r.Filter), More: p.More, Last: p.Last}, err
}

func loadDeadLetters(sh *shard.Shard, _ query.DeadLetters, p deadLetterPage) (query.DeadLetterPage, error) {
	err := p.load(sh)
	for i := range p.Messages {
		p.parked[i].Delivery = p.Messages[i]
	}
	gone := func(dead proto.ParkedMessage) bool { return dead.Delivery.Gone }
	return query.DeadLetterPage{Parked: slices.DeleteFunc(p.parked[:len(p.Messages)], gone), Next: p.Next}, err
}

func loadMessage(sh *shard.Shard, _ query.Message, m messageResult) (query.Lookup, error) {
	if m.refusal != nil {
		return query.Lookup{Refusal: m.refusal}, nil
	}
	one := []proto.Delivery{m.message}
	return query.Lookup{Message: &one[0]}, loadAll(sh, one)
}

func loadTimeline(sh *shard.Shard, _ query.Timeline, found timelineResult) (*proto.Timeline, error) {
	t, one := found.timeline, []proto.Delivery{found.message}
	if t.State == proto.StateReplaced {
		return t, nil // it has no payload
	}
	if err := loadAll(sh, one); err != nil {
		return nil, err
	}
	t.Message = one[0]
	if large := t.Message.Large; large != nil {
		t.Bytes, t.CRC = large.Bytes, large.CRC
	} else {
		t.Bytes, t.CRC = int64(len(t.Message.Body)), crc32.Checksum(t.Message.Body, proto.Castagnoli)
	}
	return t, nil
}

// loadKeys takes each key's name from the headers of one of its messages.
func loadKeys(sh *shard.Shard, _ query.GroupKeys, s keyed.Summary) (query.KeySummary, error) {
	err := loadRemaining(sh, s.Messages)
	out := query.KeySummary{Keys: s.Keys, Total: s.Total, Partial: s.Partial}
	for i := range out.Keys {
		out.Keys[i].Key = proto.MessageKey(s.Messages[i].Headers)
	}
	out.Keys = slices.DeleteFunc(out.Keys, func(k proto.GroupKey) bool { return k.Key == "" })
	return out, err
}
