package kv

import (
	"bytes"
	"encoding/binary"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/codec"
)

// The commands of held pops. They are not in Commands, so clients and scripts cannot call them. Except in HoldList, the first argument
// names a holder.
const (
	// HoldPop takes a Ticket, a byte for each key of a pop, and the pop. It replies as the pop does, and holds the elements unless their
	// key's byte is 0. If it pops anything, it confirms the earlier hold of its slot.
	HoldPop = "hold.pop"
	// HoldConfirm takes tickets and ends their holds. Without any it is a heartbeat.
	HoldConfirm = "hold.confirm"
	// HoldReturn takes a beat and tickets, and puts their elements back, up to a bound on its work. A pop with one of the tickets that
	// arrives later is refused. The holder itself passes the beat 0. Another node passes the one that it has seen, and gets null if the
	// holder has been active since. The reply is the number of finished tickets, followed by an array for each page: database, key,
	// number of elements, and whether they were put back. They are not if the key has another type by now.
	HoldReturn = "hold.return"
	// HoldForget takes a beat, and deletes the holder if it has that beat and no holds.
	HoldForget = "hold.forget"
	// HoldList replies with the name, beat, number of slots and number of holds of each holder.
	HoldList = "hold.list"
	// HoldScan takes a slot. It replies with the slot, sequence number and order of each hold in TicketsMax slots from there.
	HoldScan = "hold.scan"
)

// TicketsMax bounds the tickets of one command.
const TicketsMax = 128

// They are added in init because they call Lookup.
func init() {
	for _, c := range []Command{
		{Name: HoldPop, Run: cmdHoldPop, Arity: -(HoldPopArguments + 2), Flags: "write"},
		{Name: HoldConfirm, Run: cmdHoldConfirm, Arity: 3, Flags: "write"},
		{Name: HoldReturn, Run: cmdHoldReturn, Arity: 4, Flags: "write"},
		{Name: HoldForget, Run: cmdHoldForget, Arity: 3, Flags: "write"},
		{Name: HoldList, Run: cmdHoldList, Arity: 1},
		{Name: HoldScan, Run: cmdHoldScan, Arity: 3},
	} {
		c.Level = feature.Level7
		byName[c.Name] = &c
	}
}

// A Ticket names a pop of a holder. The holder reuses a Slot, with a higher Sequence, once its hold is confirmed or returned.
type Ticket struct {
	Slot     uint32
	Sequence uint64
}

// AppendTo appends the ticket to an argument.
func (t Ticket) AppendTo(b []byte) []byte { return appendUvarints(b, uint64(t.Slot), t.Sequence) }

func appendTickets(tickets []Ticket, arg []byte) []Ticket {
	for r := (codec.Reader{Rest: arg}); len(r.Rest) > 0; {
		tickets = append(tickets, Ticket{uint32(r.UpTo(1<<32 - 1)), r.Uvarint()})
		if r.Failed || len(tickets) > TicketsMax {
			fail(errSyntax)
		}
	}
	return tickets
}

// HoldPopArguments is the number of arguments of a HoldPop before its pop.
const HoldPopArguments = 4

// WithoutHold returns the pop inside a HoldPop, and any other command as it is.
func WithoutHold(args [][]byte) [][]byte {
	if len(args) > HoldPopArguments && string(args[0]) == HoldPop {
		return args[HoldPopArguments:]
	}
	return args
}

func cmdHoldPop(k *Keyspace, args [][]byte) Value {
	tickets, wanted, pop := appendTickets(make([]Ticket, 0, 1), args[2]), args[3], args[HoldPopArguments:]
	cmd := Lookup(pop[0])
	if len(tickets) != 1 || cmd == nil || !cmd.Pops() || !cmd.Accepts(len(pop)) {
		fail(errSyntax)
	}
	refuse(k.checkSeals(cmd, pop))
	h := k.openHolder(args[1])
	s := k.openSlot(&h, tickets[0].Slot)
	if s.Sequence >= tickets[0].Sequence {
		fail("ERR the pop was cancelled")
	}
	reply := cmd.Run(k, pop)
	from, key, elements := popped(cmd, pop, &reply, make([][]byte, 0, 3))
	if elements == nil {
		return reply
	}
	holds, n := false, 0
	cmd.EachKey(pop, func(i int, _ string) {
		holds = holds || n < len(wanted) && wanted[n] != 0 && bytes.Equal(pop[i], key)
		n++
	})
	s.Ticket, h.beat = tickets[0], h.beat+1
	if holds {
		k.beginHold(&h, &s, from, Key{k.DB, key}, k.lastExpiry)
		k.writePages(&s.hold, elements)
	} else {
		k.endHold(&h, &s)
	}
	k.saveSlot(&h, &s)
	k.saveHolder(&h)
	return reply
}

func cmdHoldConfirm(k *Keyspace, args [][]byte) Value {
	h := k.openHolder(args[1])
	for _, t := range appendTickets(nil, args[2]) {
		if s := k.openSlot(&h, t.Slot); s.from != 0 && s.Sequence <= t.Sequence {
			k.endHold(&h, &s)
			k.saveSlot(&h, &s)
		}
	}
	h.beat++
	k.saveHolder(&h)
	return OK
}

// returnWork is the work after which HoldReturn begins no further page.
const returnWork = 1 << 20

func cmdHoldReturn(k *Keyspace, args [][]byte) Value {
	h, beat := k.openHolder(args[1]), uint64(intArg(args[2]))
	if beat == 0 {
		h.beat++
	} else if beat != h.beat {
		return Null
	}
	reply := []Value{Int(0)}
	for _, t := range appendTickets(nil, args[3]) {
		s, more := k.openSlot(&h, t.Slot), true
		if s.Sequence < t.Sequence { // the pop has not arrived, and the slot's last one was confirmed
			k.endHold(&h, &s)
			s.Ticket = t
		}
		for more && s.Ticket == t && s.from != 0 {
			reply, more = k.returnPage(&h, &s, reply)
		}
		k.saveSlot(&h, &s)
		if !more {
			break
		}
		reply[0].Int++
	}
	k.saveHolder(&h)
	return Array(reply)
}

// returnPage puts the next page of a hold back, and appends its part of the reply. It returns false if the page must wait for another
// command. There it comes before any change, so that the budget can refuse it and a transaction take over.
func (k *Keyspace) returnPage(h *holder, s *slot, reply []Value) ([]Value, bool) {
	defer k.closeObjects()
	held, o := k.openHeldKey(s.key), k.openIn(s.key.DB, s.key.Name)
	missing := o.kind == KindNone
	if held.epoch != s.epoch || missing && k.due(held.expiry) {
		k.endHold(h, s)
		return reply, true
	}
	size := int(binary.BigEndian.Uint32(k.heldBytes(&s.hold, s.returned, pageHeadBytes)))
	if k.changed && k.work+size+o.widest > returnWork {
		return reply, false
	}
	restore := s.from.restore(s.key.Name)
	head := len(restore)
	r := codec.Reader{Rest: k.heldBytes(&s.hold, s.returned+pageHeadBytes, size)}
	for len(r.Rest) > 0 && !r.Failed {
		restore = append(restore, r.Bytes())
	}
	check(r.Err())
	k.spend(len(s.key.Name) + len(restore)*elementWork)
	fits := (missing || o.kind == s.from.kind()) && k.CheckSeal(s.key) == nil
	if fits {
		k.DB = s.key.DB
		Lookup(restore[0]).Run(k, restore)
		if missing && held.expiry.At != 0 {
			o = k.open(s.key.Name)
			o.expiry = held.expiry
			k.save(o)
			k.notifyExpiry(o)
		}
	}
	k.changed = true
	reply = append(reply, Array([]Value{Int(s.key.DB), k.bulk(s.key.Name), Int((len(restore) - head) / s.from.width()), Bool(fits)}))
	s.returned += pageHeadBytes + size
	if s.returned == s.blob.size {
		k.endHold(h, s)
	}
	return reply, true
}

func cmdHoldForget(k *Keyspace, args [][]byte) Value {
	if h := k.openHolder(args[1]); h.id != 0 && h.holds == 0 && h.beat == uint64(intArg(args[2])) {
		k.forget(&h)
	}
	return OK
}

func cmdHoldList(k *Keyspace, _ [][]byte) Value {
	var holders []Value
	for _, name := range k.holderNames() {
		h := k.openHolder(name)
		holders = append(holders, Array([]Value{k.bulk(name), Int(int64(h.beat)), Int(int64(h.slots)), Int(int64(h.holds))}))
	}
	return Array(holders)
}

func cmdHoldScan(k *Keyspace, args [][]byte) Value {
	var holds []Value
	h, first := k.openHolder(args[1]), uint32(intArg(args[2]))
	for i := range uint32(TicketsMax) {
		if s := k.openSlot(&h, first+i); s.from != 0 {
			holds = append(holds, Array([]Value{Int(int64(s.Slot)), Int(int64(s.Sequence)), Int(int64(s.order))}))
		}
	}
	return Array(holds)
}
