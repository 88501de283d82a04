package life

import (
	"cmp"
	"encoding/binary"
	"math"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// A chunk's row is a Layout and its messages in order, each as a difference from the one before:
//
//	position | state u8 | [counts | claims] | count | consumer | epoch | delivered at | deadline | expiry | stream ID
//	with layoutExtended: exempt<<1 + retained | deployment | last error
//	with layoutSized:    size
//	with layoutPromised: delete by
//	with layoutMarked:   job u8 | first error

// A Layout says which optional fields the messages of a row have.
type Layout uint8

const (
	layoutExtended Layout = 1 << iota
	layoutSized
	layoutPromised
	layoutMarked

	// LayoutBits is the number of bits in a Layout.
	LayoutBits = iota
)

// The state byte has one of these in its lowest three bits.
const (
	storedLeased = 1 + iota
	storedReleased
	storedFinished
	storedDeadLetter
	storedUnannounced
	storedMask = 0x07
)

// Its next three bits are the reason of a dead letter, or the first three of these for a pending message.
const (
	reasonShift  = 3
	reasonMask   = 0x38
	coalescedBit = 0x08
	redrivenBit  = 0x10
	earlyBit     = 0x20
	countsBit    = 0x40 // counts and claims follow
	routedBit    = 0x80
	unsettledBit = 0x80
)

// The job byte.
const (
	cancelledBit = 1 << iota
	requeuedBit
	restartedBit
	jobBits = iota
)

// The counts are one number: the handoffs, and these above them. Their limits leave each other room.
const (
	expiredShift       = 14
	interruptionsShift = 17
	offeredShift       = 19
)

func (m *Message) counts() uint64 {
	return uint64(m.handoffs) | uint64(m.expiredLeases)<<expiredShift | uint64(m.interruptions)<<interruptionsShift |
		uint64(proto.Flags(m.Offered()))<<offeredShift
}

func (m *Message) setCounts(counts uint64) {
	m.handoffs = uint16(counts % (1 << expiredShift))
	m.expiredLeases = uint8(counts % (1 << interruptionsShift) >> expiredShift)
	m.interruptions = uint8(counts % (1 << offeredShift) >> interruptionsShift)
	if counts>>offeredShift != 0 {
		m.marks |= offered
	}
}

// stored has the bits that each state sets in the state byte and the job byte.
var stored = [stateCount]struct{ state, job byte }{
	Leased:            {storedLeased, 0},
	Routed:            {storedLeased | routedBit, 0},
	Cancelled:         {storedLeased, cancelledBit},
	Lapsed:            {storedLeased, 0},
	LapsedRouted:      {storedLeased | routedBit, 0},
	LapsedCancelled:   {storedLeased, cancelledBit},
	Released:          {storedReleased, 0},
	Requeued:          {storedReleased, requeuedBit},
	Coalesced:         {storedReleased | coalescedBit, 0},
	RequeuedCoalesced: {storedReleased | coalescedBit, requeuedBit},
	DeadLetter:        {storedDeadLetter, 0},
	Unsettled:         {storedDeadLetter | unsettledBit, 0},
	Finished:          {storedFinished, 0},
}

// Extras are the stored values of a message that few have, and which its chunk therefore keeps apart.
type Extras struct {
	LastError, FirstError string
	// Size is that of a message that was parked undelivered.
	Size uint32
}

// Layout returns the optional fields that the message needs.
func (m *Message) Layout(x *Extras) Layout {
	extended := m.Retained() || m.exempt != 0 || m.dep != 0 || x.LastError != ""
	return Layout(proto.Flags(extended, x.Size > 0, m.deleteBy != 0, m.jobByte() != 0 || x.FirstError != ""))
}

func (m *Message) stateByte() byte {
	b := stored[m.state].state | byte(m.reason)<<reasonShift
	if m.Unannounced() {
		b = b&^storedMask | storedUnannounced
	}
	if m.redriven != NotRedriven {
		b |= redrivenBit
	}
	if m.Early() {
		b |= earlyBit
	}
	return b
}

func (m *Message) jobByte() byte {
	if m.redriven == Restarted {
		return stored[m.state].job | restartedBit
	}
	return stored[m.state].job
}

// A Coder writes or reads the messages of one row.
type Coder struct {
	Layout Layout

	position    uint16
	deliveredAt int64
	epoch, ms   uint64
}

func (c *Coder) follow(m *Message) {
	c.position, c.deliveredAt, c.epoch, c.ms = m.position, m.deliveredAt, m.epoch, m.streamID.Ms
}

// Append appends the row's next message.
func (c *Coder) Append(b []byte, m *Message, x *Extras) []byte {
	b = binary.AppendUvarint(b, uint64(m.position-c.position))
	if counts := m.counts(); counts == 0 && m.claims == 0 {
		b = append(b, m.stateByte())
	} else {
		b = binary.AppendUvarint(append(b, m.stateByte()|countsBit), counts)
		b = binary.AppendUvarint(b, uint64(m.claims))
	}
	b = binary.AppendUvarint(b, uint64(m.count))
	b = binary.AppendUvarint(b, uint64(m.consumer))
	b = codec.AppendVarint(b, int64(m.epoch-c.epoch))
	b = codec.AppendVarint(b, m.deliveredAt-c.deliveredAt)
	b = appendTime(b, m.deadline, m.deliveredAt)
	b = appendTime(b, m.expiry, m.deliveredAt)
	b = codec.AppendVarint(b, int64(m.streamID.Ms-c.ms))
	b = binary.AppendUvarint(b, m.streamID.Seq)
	if c.Layout&layoutExtended != 0 {
		b = binary.AppendUvarint(b, uint64(m.exempt)<<1|uint64(proto.Flags(m.Retained())))
		b = codec.AppendBytes(binary.AppendUvarint(b, m.dep), x.LastError)
	}
	if c.Layout&layoutSized != 0 {
		b = binary.AppendUvarint(b, uint64(x.Size))
	}
	if c.Layout&layoutPromised != 0 {
		b = appendTime(b, cmp.Or(m.deleteBy, order.Never), m.expiry)
	}
	if c.Layout&layoutMarked != 0 {
		b = codec.AppendBytes(append(b, m.jobByte()), x.FirstError)
	}
	c.follow(m)
	return b
}

// Read reads the row's next message into m, which must be zero. Its position is at most last. If the message is
// malformed, r fails.
func (c *Coder) Read(r *proto.Reader, m *Message, last uint16) (x Extras) {
	m.position = c.position + uint16(r.UpTo(uint64(last-c.position)))
	state, job := r.Byte(), byte(0)
	if state&countsBit != 0 {
		counts := r.UpTo(2<<offeredShift - 1)
		m.setCounts(counts)
		m.claims = uint16(r.UpTo(math.MaxUint16))
		if counts == 0 && m.claims == 0 {
			r.Fail()
		}
	}
	m.count, m.consumer = uint32(r.UpTo(math.MaxUint32)), uint32(r.UpTo(math.MaxUint32))
	m.epoch = c.epoch + uint64(r.Varint())
	m.deliveredAt = c.deliveredAt + r.Varint()
	m.deadline = readTime(r, m.deliveredAt)
	m.expiry = readTime(r, m.deliveredAt)
	m.streamID = proto.StreamID{Ms: c.ms + uint64(r.Varint()), Seq: r.Uvarint()}
	if c.Layout&layoutExtended != 0 {
		both := r.UpTo(1<<33 - 1) // exempt exceeds the count in rows where that overflowed
		m.exempt = uint32(both >> 1)
		if both&1 != 0 {
			m.marks |= retained
		}
		m.dep, x.LastError = r.Uvarint(), r.Text()
	}
	if c.Layout&layoutSized != 0 {
		x.Size = uint32(r.UpTo(math.MaxUint32))
	}
	if c.Layout&layoutPromised != 0 {
		if at := readTime(r, m.expiry); at != order.Never {
			m.deleteBy = at
		}
	}
	if c.Layout&layoutMarked != 0 {
		job, x.FirstError = r.Flags(jobBits), r.Text()
	}
	if !m.decodeState(state&^countsBit, job) {
		r.Fail()
	}
	c.follow(m)
	return x
}

// decodeState is the inverse of stateByte and jobByte. It reports whether the bytes are valid.
func (m *Message) decodeState(state, job byte) bool {
	switch state & storedMask {
	case storedUnannounced:
		m.marks |= unannounced
		state = state&^storedMask | storedDeadLetter
		fallthrough
	case storedDeadLetter:
		m.reason = proto.ParkReason(state & reasonMask >> reasonShift)
		state &^= reasonMask
	case storedLeased, storedReleased:
		if state&earlyBit != 0 {
			m.marks |= early
		}
		if job&restartedBit != 0 {
			m.redriven = Restarted
		} else if state&redrivenBit != 0 {
			m.redriven = Resumed
		}
		state, job = state&^(earlyBit|redrivenBit), job&^restartedBit
	}
	if state&storedMask != storedLeased && m.reason != proto.ParkExpired {
		state &^= routedBit // older releases left it set after XNACK
	}
	for s := Leased; s < stateCount; s++ { // a running state precedes its lapsed one
		if stored[s].state == state && stored[s].job == job {
			m.state = s
			return m.reason <= proto.ParkReasonLast && (held.has(s) || !m.Offered())
		}
	}
	return false
}

// appendTime appends at as a difference from from. The lowest bit stands for order.Never.
func appendTime(b []byte, at, from int64) []byte {
	if at == order.Never {
		return append(b, 1)
	}
	d := at - from
	return binary.AppendUvarint(b, (uint64(d<<1)^uint64(d>>63))<<1)
}

func readTime(r *proto.Reader, from int64) int64 {
	u := r.Uvarint()
	if u&1 != 0 {
		return order.Never
	}
	u >>= 1
	return from + (int64(u>>1) ^ -int64(u&1))
}
