package kv

import (
	"math/bits"

	"tercet.dev/tercet/engine/kv/keyevent"
)

// bitfieldOp is a GET, SET or INCRBY of BITFIELD.
type bitfieldOp struct {
	// name and overflow are in lower case.
	name, overflow string
	signed         bool
	width, offset  int
	argument       int64
}

// bitfieldWork is the work of one operation, beside the chunks that it reads or changes.
const bitfieldWork = 256

func parseBitfield(args [][]byte) (ops []bitfieldOp) {
	overflow := "wrap"
	for len(args) > 0 {
		op := bitfieldOp{name: lower(args[0]), overflow: overflow}
		switch {
		case op.name == "overflow" && len(args) >= 2:
			overflow = lower(args[1])
			if overflow != "wrap" && overflow != "sat" && overflow != "fail" {
				fail("ERR Invalid OVERFLOW type specified")
			}
			args = args[2:]
			continue
		case op.name == "get" && len(args) >= 3, (op.name == "set" || op.name == "incrby") && len(args) >= 4:
		default:
			fail(errSyntax)
		}
		op.signed, op.width = bitfieldTypeArg(args[1])
		op.offset, args = bitOffsetArg(args[2], op.width), args[3:]
		if op.name != "get" {
			op.argument, args = intArg(args[0]), args[1:]
		}
		ops = append(ops, op)
	}
	return ops
}

func bitfieldTypeArg(arg []byte) (signed bool, width int) {
	const errType = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
	if len(arg) == 0 || arg[0] != 'i' && arg[0] != 'u' {
		fail(errType)
	}
	signed = arg[0] == 'i'
	n := intFrom(arg[1:], 1, errType)
	if n > int64(63+btoi(signed)) {
		fail(errType)
	}
	return signed, int(n)
}

// wrap returns the field that has the low bits of n.
func (op *bitfieldOp) wrap(n uint64) int64 {
	unused := 64 - op.width
	if op.signed {
		return int64(n<<unused) >> unused
	}
	return int64(n << unused >> unused)
}

// result returns the new value of a field, or false if it overflows and that fails.
func (op *bitfieldOp) result(old int64) (int64, bool) {
	// The exact result has 128 bits. SET takes its argument as unsigned if the field is.
	low, high := uint64(op.argument), op.argument>>63
	if op.name == "incrby" {
		var carry uint64
		low, carry = bits.Add64(low, uint64(old), 0)
		high += old>>63 + int64(carry)
	} else if !op.signed {
		high = 0
	}
	n := op.wrap(low)
	if op.overflow == "wrap" || uint64(n) == low && n>>63 == high {
		return n, true
	}
	most := int64(uint64(1)<<(op.width-btoi(op.signed)) - 1)
	switch {
	case op.overflow == "fail":
		return 0, false
	case high >= 0:
		return most, true
	case op.signed:
		return -most - 1, true
	}
	return 0, true
}

// cmdBitfield returns BITFIELD or BITFIELD_RO.
func cmdBitfield(mayWrite bool) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		ops, end := parseBitfield(args[2:]), 0
		for _, op := range ops {
			end = max(end, (op.offset+op.width)*btoi(op.name != "get"))
		}
		if end > 0 && !mayWrite {
			fail("ERR BITFIELD_RO only supports the GET subcommand")
		}
		s := k.openBuffer(args[1])
		k.spend(len(ops) * bitfieldWork)
		k.reserve(len(ops) * replyOverhead)
		replies, changed := make([]Value, len(ops)), s.extend(end)
		for i, op := range ops {
			old := op.wrap(s.bitsAt(op.offset, op.width))
			replies[i] = Int(old)
			if op.name == "get" {
				continue
			}
			n, ok := op.result(old)
			if !ok {
				replies[i] = Null
				continue
			}
			changed = s.setBits(op.offset, op.width, uint64(n)) || changed
			if op.name == "incrby" {
				replies[i] = Int(n)
			}
		}
		if changed {
			s.save()
			k.notify(keyevent.String, "setbit", s.o)
		}
		return Array(replies)
	}
}
