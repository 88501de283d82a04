package proposal

import (
	"errors"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/integrity"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// Load loads the payloads in the result of a call that this node has applied as the leader.
func (l *Leader) Load(c *Call, r *engine.Result) error { return l.load(&c.first.Request, r) }

// load loads the payloads in a command's result. A receive returns the messages that can be read,
// and fails if there are none. The others are taken back, because a delivery that counts would
// bring them closer to being dropped or dead-lettered unseen.
func (l *Leader) load(q *command.Request, r *engine.Result) error {
	err := Load(l.env.Engine, q.Kind, r)
	if r.Stream != nil {
		err = l.settleNoAck(q, r.Stream, err)
	}
	if err == nil {
		return nil
	}
	if errors.Is(err, integrity.ErrUnavailable) {
		err = errs.New(errs.OutcomeUnknown, "a message's payload cannot be read now; tercet doctor names the file").With(err)
	}
	back := engine.Settle{Op: engine.TakeBack, Visibility: integrity.RedeliveryDelay}
	switch c, _ := engine.DecodeCommand(q.Bytes); c := c.(type) {
	case *engine.Receive:
		back.Topic, back.Group = c.Topic, c.Group
	case *engine.ReceiveID:
		back.Topic, back.Group, back.Visibility = c.Topic, c.Group, 0 // its caller chooses when to retry
	default:
		return err
	}
	var (
		loaded []engine.Delivery
		failed uint64 // the log entry of the last unreadable block, which is not tried again
	)
	for i := range r.Deliveries {
		switch d := &r.Deliveries[i]; {
		case d.Body != nil || d.ID.Index != failed && l.env.Engine.Load(r.Deliveries[i:i+1]) == nil:
			loaded = append(loaded, *d)
		case !d.Gone:
			if failed = d.ID.Index; d.Receipt.Epoch != 0 { // a peek leases nothing
				back.Receipts = append(back.Receipts, d.Receipt)
			}
		}
	}
	if len(back.Receipts) > 0 {
		l.Urge(&back, nil)
	}
	if len(loaded) == 0 {
		return err
	}
	r.Deliveries = loaded
	return nil
}
