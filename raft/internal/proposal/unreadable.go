package proposal

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

const (
	// searchTimeout is how long a consumer's command searches for readable messages behind unreadable
	// ones. It is below integrity.RedeliveryDelay, so a receive meets no message twice.
	searchTimeout = 3 * time.Second
	// searchBatch is the most unreadable messages that one log entry passes.
	searchBatch = 1000
)

// Load loads the payloads in the result of a call that this node has applied as the leader.
func (l *Leader) Load(c *Call, r *proto.Result) error { return l.load(&c.first.Request, r) }

// load loads the payloads in a command's result. A receive returns the messages that can be read,
// and fails if there are none. The others are taken back, because a delivery that counts would
// bring them closer to being dropped or dead-lettered unseen.
func (l *Leader) load(q *command.Request, r *proto.Result) error {
	pause.Point("payloads: load")
	err := Load(l.env.Engine, q.Kind, r)
	if r.Stream != nil {
		return l.settleGroupRead(q, r.Stream, err)
	}
	for i := 0; i < len(r.Deliveries) && err == nil && q.Is(trait.Leases); i++ {
		err = l.checkParts(&r.Deliveries[i])
	}
	if err == nil {
		return nil
	}
	s := search{l: l, start: time.Now(), undone: true}
	switch c, _ := proto.DecodeCommand(q.Bytes); c := c.(type) {
	case *proto.Receive:
		s.receive, s.delay = *c, integrity.RedeliveryDelay
		r.Deliveries = s.keepReadable(r.Deliveries)
		if len(r.Deliveries) == 0 && errors.Is(err, integrity.ErrUnavailable) {
			r.Deliveries = s.run()
		}
	case *proto.ReceiveID: // without a delay: its caller chooses when to retry
		s.receive = proto.Receive{Topic: c.Topic, Group: c.Group, Max: 1}
		r.Deliveries = s.keepReadable(r.Deliveries)
	default:
		return err
	}
	switch {
	case len(r.Deliveries) > 0:
		return nil
	case s.undone:
		return integrity.ReadError(err)
	}
	return err
}

// checkParts returns an error if a part of a large message is unavailable. The caller loads the parts
// later, so they are read here only while a pack is known to be damaged.
func (l *Leader) checkParts(d *proto.Delivery) error {
	if d.Large == nil || !l.damaged() {
		return nil
	}
	for i := range d.Large.Parts {
		if _, err := l.env.Engine.LoadPart(*d.Large, i); errors.Is(err, integrity.ErrUnavailable) {
			return errs.Of(errs.OutcomeUnknown).With(err)
		}
	}
	return nil
}

func (l *Leader) damaged() bool { return len(l.env.Engine.Integrity().DamagedPacks()) > 0 }

// search finds the readable messages of one receive.
type search struct {
	l     *Leader
	start time.Time
	// receive has a Max of 0 if the search only passes unreadable messages.
	receive proto.Receive
	// delay is how long an unreadable message is held back.
	delay time.Duration
	// failed is the offset of the last unreadable message. Those in [from, to) are known to be unreadable.
	failed, from, to uint64
	// undone is set while every lease that is not returned is known to have been taken back.
	undone bool
}

// run repeats the receive until it gets a readable message or none at all.
func (s *search) run() (found []proto.Delivery) {
	for more := true; more && len(found) == 0 && s.undone && time.Since(s.start) < searchTimeout; {
		found, more = s.step()
	}
	return found
}

// step receives the next run of unreadable messages, and reports whether the group had any message.
func (s *search) step() (found []proto.Delivery, more bool) {
	r := s.lease()
	return s.keepReadable(r.Deliveries), len(r.Deliveries) > 0
}

func (s *search) lease() (r proto.Result) {
	s.l.searching.Lock()
	defer s.l.searching.Unlock()
	next, guard := s.receive, s.l.batcher.env.guard
	s.from, s.to = guard.UnavailableRun(next.Topic, next.Group, s.failed, func(length uint64) bool {
		return length < searchBatch && time.Since(s.start) < searchTimeout
	})
	if next.Max == 0 && s.from == s.to && guard.HasUnread(next.Topic, next.Group) {
		return r // the next message is readable, and would lose its place
	}
	next.Max, next.Park = max(next.Max, int(s.to-s.from), 1), false
	r, s.undone = s.l.await(&next)
	return r
}

// keepReadable returns as many readable messages as the receive asks for, and takes back the others.
func (s *search) keepReadable(ds []proto.Delivery) (readable []proto.Delivery) {
	var unreadable, surplus []proto.Receipt
	var entry uint64 // the log entry of the last unreadable block, which is not tried again
	for i := range ds {
		d := &ds[i]
		known := d.ID.Index == entry || d.Receipt.Offset >= s.from && d.Receipt.Offset < s.to
		switch loaded := d.Body != nil || !known && s.l.env.Engine.Load(ds[i:i+1]) == nil; {
		case d.Gone:
		case !loaded || s.l.checkParts(d) != nil:
			s.failed, unreadable = d.Receipt.Offset, append(unreadable, d.Receipt)
			if !loaded {
				entry = d.ID.Index
			}
		case len(readable) == s.receive.Max:
			surplus = append(surplus, d.Receipt)
		default:
			readable = append(readable, *d)
		}
	}
	s.takeBack(unreadable, s.delay)
	s.takeBack(surplus, 0)
	return readable
}

func (s *search) takeBack(receipts []proto.Receipt, delay time.Duration) {
	receipts = slices.DeleteFunc(receipts, func(r proto.Receipt) bool { return r.Epoch == 0 }) // a peek leases nothing
	if len(receipts) > 0 {
		r, applied := s.l.await(&proto.Settle{Topic: s.receive.Topic, Group: s.receive.Group, Op: proto.TakeBack, Visibility: delay, Receipts: receipts})
		s.undone = s.undone && applied && cmp.Or(r.Code, cmp.Or(r.Codes...)) == errs.OK
	}
}
