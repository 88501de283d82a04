package engine

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// intake is one node's client session. It keeps the results of the node's numbered commands, from the lowest number still awaited, so
// that a command with an unknown outcome can be proposed again and is applied only once.
type intake struct {
	id    proto.IntakeID
	node  proto.NodeID
	nonce uint64
	// heard is the cluster time of the last entry that had commands from this session.
	heard  int64
	lowest uint64
	// high is one more than the highest number with a result; slots is a ring indexed by number.
	high  uint64
	slots []outcome
}

// outcome is a recorded result, without payloads.
type outcome struct {
	kind outcomeKind
	code errs.Code
	// acked is the number of receipts of a Settle in which all of them succeeded.
	acked     uint32
	published proto.Published
	count     int64
	more      *outcomeMore
}

type outcomeKind uint8

const (
	outcomeNone outcomeKind = iota
	outcomeDone
)

// outcomeMore holds the fields that most results do not need.
type outcomeMore struct {
	// result is the result without its Deliveries, or nil if it has nothing else.
	result *proto.Result
	grants []grantRecord
}

// grantRecord is a Delivery without its contents.
type grantRecord struct {
	id                           proto.MessageID
	receipt                      proto.Receipt
	stream                       proto.StreamID
	count                        uint32
	handoffs                     uint16
	published, expires, leasedTo int64
}

func (o *outcome) set(r *proto.Result) {
	*o = outcome{kind: outcomeDone, code: r.Code, published: r.Published, count: r.Count}
	plain := r.Intake == 0 && r.RetryAfter == 0 && r.Inflight == 0 && r.ExpiresAt == 0 && r.Original == (proto.MessageID{}) &&
		r.Revision == 0 && r.Next == 0 && r.Upload == 0 && r.Stream == nil
	if plain && len(r.Deliveries) == 0 && !slices.ContainsFunc(r.Codes, func(c errs.Code) bool { return c != errs.OK }) {
		o.acked = uint32(len(r.Codes))
		return
	}
	if proto.HasUnrecordedReads(r.Stream) {
		// The results of its reads cannot be reproduced later, so a retry gets an unknown outcome (decision 12).
		o.more = &outcomeMore{result: &proto.Result{Code: errs.OutcomeUnknown}}
		return
	}
	m := &outcomeMore{}
	if !plain || len(r.Codes) > 0 {
		rest := *r
		rest.Deliveries, rest.Stream = nil, proto.WithoutPayloads(r.Stream)
		m.result = &rest
	}
	if len(r.Deliveries) > 0 {
		m.grants = make([]grantRecord, len(r.Deliveries))
		for i := range r.Deliveries {
			d := &r.Deliveries[i]
			m.grants[i] = grantRecord{id: d.ID, receipt: d.Receipt, stream: d.Stream, count: d.Count, handoffs: d.Handoffs, published: d.PublishedAt, expires: d.ExpiresAt, leasedTo: d.LeaseUntil}
		}
	}
	o.more = m
}

func (o *outcome) result() proto.Result {
	r := proto.Result{Code: o.code, Published: o.published, Count: o.count}
	if o.acked > 0 {
		r.Codes = make([]errs.Code, o.acked)
	}
	if o.more == nil {
		return r
	}
	if o.more.result != nil {
		r = *o.more.result
		r.Codes = append([]errs.Code(nil), r.Codes...)
		r.Stream = proto.WithoutPayloads(r.Stream)
	}
	if len(o.more.grants) > 0 {
		r.Deliveries = make([]proto.Delivery, len(o.more.grants))
		for i := range o.more.grants {
			g := &o.more.grants[i]
			r.Deliveries[i] = proto.Delivery{ID: g.id, Receipt: g.receipt, Stream: g.stream, Count: g.count, Handoffs: g.handoffs, PublishedAt: g.published, ExpiresAt: g.expires, LeaseUntil: g.leasedTo}
		}
	}
	return r
}

// settle drops the results below lowest.
func (in *intake) settle(lowest uint64) {
	if lowest <= in.lowest {
		return
	}
	for n := in.lowest; n < min(lowest, in.high); n++ {
		*in.slot(n) = outcome{}
	}
	in.lowest = lowest
	in.high = max(in.high, lowest)
	if in.high == in.lowest && len(in.slots) > 1<<10 {
		in.slots = nil
	}
}

func (in *intake) slot(n uint64) *outcome { return &in.slots[n&uint64(len(in.slots)-1)] }

// find returns the recorded outcome of a number.
func (in *intake) find(n uint64) *outcome {
	if n < in.lowest || n >= in.high {
		return nil
	}
	if o := in.slot(n); o.kind != outcomeNone {
		return o
	}
	return nil
}

// room reports whether command number n is within the session's window of outstanding commands.
func (in *intake) room(n uint64) bool { return n-in.lowest < limits.IntakeOpenMax }

// record stores the result of command n, which must be within the window (see room).
func (in *intake) record(n uint64, r *proto.Result) {
	need := n - in.lowest + 1
	if need > uint64(len(in.slots)) {
		size := max(uint64(len(in.slots)), 64)
		for size < need {
			size *= 2
		}
		old := *in
		in.slots = make([]outcome, size)
		for k := old.lowest; k < old.high; k++ {
			*in.slot(k) = *old.slot(k)
		}
	}
	in.slot(n).set(r)
	in.high = max(in.high, n+1)
}

const intakeRowVersion = 1

func (in *intake) appendRow(b []byte) []byte {
	b = append(b, intakeRowVersion)
	b = codec.AppendBytes(b, in.node)
	b = binary.AppendUvarint(b, in.nonce)
	b = codec.AppendVarint(b, in.heard)
	b = binary.AppendUvarint(b, in.lowest)
	b = binary.AppendUvarint(b, in.high)
	last := in.lowest
	for n := in.lowest; n < in.high; n++ {
		o := in.find(n)
		if o == nil {
			continue
		}
		b = binary.AppendUvarint(b, n-last)
		last = n
		at := len(b)
		r := o.result()
		b = proto.AppendResult(append(b, 0, 0, 0, 0), &r)
		binary.LittleEndian.PutUint32(b[at:], uint32(len(b)-at-4))
	}
	return b
}

func parseIntake(id proto.IntakeID, row []byte) (*intake, error) {
	r := proto.NewReader(row)
	if r.Byte() != intakeRowVersion {
		return nil, proto.ErrMalformed
	}
	in := &intake{id: id, node: proto.NodeID(r.Bytes()), nonce: r.Uvarint(), heard: r.Varint(), lowest: r.Uvarint()}
	high := r.Uvarint()
	if r.Failed || high < in.lowest || high-in.lowest > limits.IntakeOpenMax {
		return nil, proto.ErrMalformed
	}
	in.high = in.lowest
	n := in.lowest
	for len(r.Rest) > 0 {
		n += r.Uvarint()
		head := r.Take(4)
		if r.Failed || n < in.lowest || n >= high {
			return nil, proto.ErrMalformed
		}
		res, err := proto.DecodeResult(r.Take(uint64(binary.LittleEndian.Uint32(head))))
		if err != nil {
			return nil, err
		}
		in.record(n, &res)
	}
	if r.Failed {
		return nil, proto.ErrMalformed
	}
	// Grow the ring to cover all numbers below high, even those without a result.
	if high > in.high {
		if need := high - in.lowest; need > uint64(len(in.slots)) {
			in.record(high-1, &proto.Result{})
			*in.slot(high - 1) = outcome{}
		}
		in.high = high
	}
	return in, nil
}

// intakeState is the StatePart for client sessions.
type intakeState struct {
	intakes map[proto.IntakeID]*intake
	// removedIntakes lists the closed sessions whose rows the next checkpoint deletes.
	removedIntakes []proto.IntakeID
}

func (s *intakeState) Reset() { *s = intakeState{intakes: make(map[proto.IntakeID]*intake)} }

func (s *intakeState) Load(scan store.ScanFunc) error {
	return scan(store.RowIntake, func(key, row []byte) (err error) {
		id, _ := store.KeyPart(key, 0)
		s.intakes[proto.IntakeID(id)], err = parseIntake(proto.IntakeID(id), row)
		return err
	})
}

func (s *intakeState) Save(w *store.CheckpointWriter) {
	for _, id := range s.removedIntakes {
		w.Delete(store.RowIntake, uint64(id))
	}
	s.removedIntakes = nil
	for _, id := range order.SortedKeys(s.intakes) {
		w.Put(s.intakes[id].appendRow(nil), store.RowIntake, uint64(id))
	}
}

func (s *intakeState) AppendHash(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(s.intakes)))
	for _, id := range order.SortedKeys(s.intakes) {
		b = binary.AppendUvarint(b, uint64(id))
		b = codec.AppendBytes(b, s.intakes[id].appendRow(nil))
	}
	return b
}
