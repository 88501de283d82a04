package session

import (
	"encoding/binary"
	"math/bits"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Session is one node's client session. It keeps the results of the node's numbered commands, from the lowest number still awaited, so
// that a command with an unknown outcome can be proposed again and is applied only once.
type Session struct {
	ID    proto.SessionID
	Node  proto.NodeID
	Nonce uint64
	// LastActive is the cluster time of the last entry that had commands from this session.
	LastActive int64
	Lowest     uint64
	// High is one more than the highest command number with a recorded result. slots is a ring buffer of results, indexed by that number.
	High  uint64
	slots []Outcome
}

// Outcome is a recorded result, without payloads.
type Outcome struct {
	done bool // false in a slot without a result
	code errs.Code
	// acked is the number of receipts of a Settle in which all succeeded. That common result needs no other field.
	acked     uint32
	published proto.Published
	count     int64
	// value is the reply of a Valkey data command or a script.
	value []byte
	more  *outcomeMore
}

// outcomeMore holds the fields that most results do not need.
type outcomeMore struct {
	// result is the command's result without its Deliveries, or nil if deliveries are all that it has.
	result *proto.Result
	grants []grantRecord
}

// grantRecord is a Delivery without its contents.
type grantRecord struct {
	id                           proto.MessageID
	receipt                      proto.Receipt
	stream                       proto.StreamID
	count, attempt               uint32
	handoffs                     uint16
	suspect                      bool
	expiredLeases                uint8
	published, expires, leasedTo int64
}

func (o *Outcome) set(r *proto.Result) {
	*o = Outcome{done: true, code: r.Code, published: r.Published, count: r.Count}
	plain := r.Session == 0 && r.RetryAfter == 0 && r.Inflight == 0 && r.ExpiresAt == 0 && r.Original == (proto.MessageID{}) &&
		r.Revision == 0 && r.Next == 0 && r.Upload == 0 && (r.Stream == nil || onlyValue(r))
	if plain && r.Stream != nil {
		o.value = r.Stream.Value
	}
	if plain && len(r.Deliveries) == 0 && !slices.ContainsFunc(r.Codes, func(c errs.Code) bool { return c != errs.OK }) {
		o.acked = uint32(len(r.Codes))
		return
	}
	if proto.HasUnrecordedReads(r.Stream) {
		// The results of a transaction's reads cannot be reproduced later, so a retry gets an unknown outcome
		// (decision 12 in docs/development/decisions.md).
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
			m.grants[i] = grantRecord{id: d.ID, receipt: d.Receipt, stream: d.Stream, count: d.Count, attempt: d.Attempt, handoffs: d.Handoffs, suspect: d.Suspect, expiredLeases: d.ExpiredLeases, published: d.PublishedAt, expires: d.ExpiresAt, leasedTo: d.LeaseUntil}
		}
	}
	o.more = m
}

func onlyValue(r *proto.Result) bool {
	s := r.Stream
	return s.Value != nil && !r.Wrapped() && !r.Repeat && !r.Parked &&
		s.Reads == nil && s.Entries == nil && s.Deleted == nil && s.Next == (proto.StreamID{}) && s.Statuses == nil && s.Exec == nil
}

// Result rebuilds the recorded result for a repeated command. Its deliveries have no payloads.
func (o *Outcome) Result() proto.Result {
	r := proto.Result{Code: o.code, Published: o.published, Count: o.count}
	if o.acked > 0 {
		r.Codes = make([]errs.Code, o.acked)
	}
	if o.value != nil {
		r.Stream = &proto.StreamResult{Value: o.value}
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
			r.Deliveries[i] = proto.Delivery{ID: g.id, Receipt: g.receipt, Stream: g.stream, Count: g.count, Attempt: g.attempt, Handoffs: g.handoffs, Suspect: g.suspect, ExpiredLeases: g.expiredLeases, PublishedAt: g.published, ExpiresAt: g.expires, LeaseUntil: g.leasedTo}
		}
	}
	return r
}

// DropResultsBelow drops the recorded results of the commands numbered below lowest.
func (in *Session) DropResultsBelow(lowest uint64) {
	if lowest <= in.Lowest {
		return
	}
	for n := in.Lowest; n < min(lowest, in.High); n++ {
		*in.slot(n) = Outcome{}
	}
	in.Lowest = lowest
	in.High = max(in.High, lowest)
	if in.High == in.Lowest && len(in.slots) > 1<<10 {
		in.slots = nil
	}
}

func (in *Session) slot(n uint64) *Outcome { return &in.slots[n&uint64(len(in.slots)-1)] }

// Find returns the recorded outcome of the command with sequence number n, or nil.
func (in *Session) Find(n uint64) *Outcome {
	if n < in.Lowest || n >= in.High {
		return nil
	}
	if o := in.slot(n); o.done {
		return o
	}
	return nil
}

// InWindow reports whether command number n is within the session's window of outstanding commands.
func (in *Session) InWindow(n uint64) bool { return n-in.Lowest < limits.SessionOpenMax }

// Record stores the result of command n, which must be within the window (see InWindow).
func (in *Session) Record(n uint64, r *proto.Result) {
	in.extend(n + 1)
	in.slot(n).set(r)
}

// extend raises High to at least high, and grows the ring buffer to cover all numbers below it.
func (in *Session) extend(high uint64) {
	if need := high - in.Lowest; need > uint64(len(in.slots)) {
		old := *in
		in.slots = make([]Outcome, max(64, 1<<bits.Len64(need-1)))
		for k := old.Lowest; k < old.High; k++ {
			*in.slot(k) = *old.slot(k)
		}
	}
	in.High = max(in.High, high)
}

const sessionRowVersion = 1

// AppendRow appends the session's checkpoint row, which includes its recorded results.
func (in *Session) AppendRow(b []byte) []byte {
	b = append(b, sessionRowVersion)
	b = codec.AppendBytes(b, in.Node)
	b = binary.AppendUvarint(b, in.Nonce)
	b = codec.AppendVarint(b, in.LastActive)
	b = binary.AppendUvarint(b, in.Lowest)
	b = binary.AppendUvarint(b, in.High)
	last := in.Lowest
	for n := in.Lowest; n < in.High; n++ {
		o := in.Find(n)
		if o == nil {
			continue
		}
		b = binary.AppendUvarint(b, n-last)
		last = n
		at := len(b)
		r := o.Result()
		b = proto.AppendResult(append(b, 0, 0, 0, 0), &r)
		binary.LittleEndian.PutUint32(b[at:], uint32(len(b)-at-4))
	}
	return b
}

// Parse decodes what Session.AppendRow wrote.
func Parse(id proto.SessionID, row []byte) (*Session, error) {
	r := proto.NewReader(row)
	if r.Byte() != sessionRowVersion {
		return nil, proto.ErrMalformed
	}
	in := &Session{ID: id, Node: proto.NodeID(r.Bytes()), Nonce: r.Uvarint(), LastActive: r.Varint(), Lowest: r.Uvarint()}
	high := r.Uvarint()
	if r.Failed || high < in.Lowest || high-in.Lowest > limits.SessionOpenMax {
		return nil, proto.ErrMalformed
	}
	in.High = in.Lowest
	in.extend(high)
	n := in.Lowest
	for len(r.Rest) > 0 {
		n += r.Uvarint()
		head := r.Take(4)
		if r.Failed || n < in.Lowest || n >= high {
			return nil, proto.ErrMalformed
		}
		res, err := proto.DecodeResult(r.Take(uint64(binary.LittleEndian.Uint32(head))))
		if err != nil {
			return nil, err
		}
		in.Record(n, &res)
	}
	return in, r.Err()
}
