package kv

import (
	"bytes"
	"crypto/subtle"
	"encoding/binary"
	"math/bits"
	"slices"

	"tercet.dev/tercet/engine/kv/keyevent"
)

// A bitmap is a string. Bit 0 is the highest bit of its first byte.

// bitOffsetMax is Valkey's bound on an offset. A write is also bound by the length of a string.
const bitOffsetMax = 1<<32 - 1

// bitOffsetArg parses an offset in bits. If width is not 0, #n stands for n times that.
func bitOffsetArg(arg []byte, width int) int {
	const errOffset = "ERR bit offset is not an integer or out of range"
	unit := int64(1)
	if width != 0 && len(arg) > 0 && arg[0] == '#' {
		arg, unit = arg[1:], int64(width)
	}
	n := intFrom(arg, 0, errOffset)
	if n > bitOffsetMax/unit {
		fail(errOffset)
	}
	return int(n * unit)
}

// bitsAt returns up to 64 bits from an offset on, as a number.
func (s *stringBuffer) bitsAt(offset, width int) (n uint64) {
	b := s.read(offset/8, (offset+width+7)/8)
	for i := offset % 8; i < offset%8+width; i++ {
		n = n<<1 | uint64(b[i/8]>>(7-i%8)&1)
	}
	return n
}

// setBits is the inverse of bitsAt. It reports whether that has changed a bit.
func (s *stringBuffer) setBits(offset, width int, n uint64) bool {
	old := s.read(offset/8, (offset+width+7)/8)
	b := append(make([]byte, 0, 9), old...)
	for i := offset%8 + width - 1; i >= offset%8; i, n = i-1, n>>1 {
		b[i/8] = b[i/8]&^(0x80>>(i%8)) | byte(n&1)<<(7-i%8)
	}
	if slices.Equal(b, old) {
		return false
	}
	s.write(offset/8, b)
	return true
}

// extend appends zeros until the string has n bits, and reports whether it had fewer.
func (s *stringBuffer) extend(n int) bool {
	size := (n + 7) / 8
	if size <= s.size {
		return false
	}
	s.k.checkStringLen(0, size)
	s.size = size
	return true
}

func cmdGetBit(k *Keyspace, args [][]byte) Value {
	offset := bitOffsetArg(args[2], 0)
	return Int(int(k.openBuffer(args[1]).bitsAt(offset, 1)))
}

func cmdSetBit(k *Keyspace, args [][]byte) Value {
	offset := bitOffsetArg(args[2], 0)
	bit, ok := parseInt(args[3])
	if !ok || bit&^1 != 0 {
		fail("ERR bit is not an integer or out of range")
	}
	s := k.openBuffer(args[1])
	grown, changed := s.extend(offset+1), s.setBits(offset, 1, uint64(bit))
	if grown || changed {
		s.save()
		k.notify(keyevent.String, "setbit", s.o)
	}
	return Int(bit ^ int64(btoi(changed)))
}

// bitRange is the optional start, end and unit of BITCOUNT and BITPOS.
type bitRange struct {
	start, end int64
	inBits     bool
}

func parseBitRange(args [][]byte) bitRange {
	r := bitRange{end: -1}
	if len(args) > 3 {
		fail(errSyntax)
	}
	if len(args) > 0 {
		r.start = intArg(args[0])
	}
	if len(args) > 2 {
		r.inBits = either(args[2], "byte", "bit")
	}
	if len(args) > 1 {
		r.end = intArg(args[1])
	}
	return r
}

// offsets returns the range as bit offsets in a string of that size, with from <= to.
func (r bitRange) offsets(size int) (from, to int) {
	unit := 8
	if r.inBits {
		size, unit = size*8, 1
	}
	if r.end < 0 {
		r.end = max(r.end+int64(size), 0)
	}
	from, to = indexRange(r.start, r.end, size)
	return from * unit, to * unit
}

const chunkBits = 8 * chunkBytes

// eachWord visits the bits with from <= offset < to in aligned words, until visit returns false. mask has the bits of word that
// are in the range. With skipZeros it may leave out words that are 0.
func (s *stringBuffer) eachWord(from, to int, skipZeros bool, visit func(offset int, word, mask uint64) bool) {
	const all = ^uint64(0)
	for at := from &^ 63; at < to; {
		c, next := s.chunk(at/chunkBits), (at/chunkBits+1)*chunkBits
		if skipZeros && bytes.Equal(c, allZeros[:min(len(c), chunkBytes)]) {
			c = nil
		}
		for end := min(to, next); at < end; at += 64 {
			rest := c[min(at%chunkBits/8, len(c)):]
			if len(rest) < 8 {
				if len(rest) == 0 && skipZeros {
					break
				}
				rest = append(make([]byte, 0, 8), rest...)[:8]
			}
			mask := all >> max(from-at, 0) & (all << max(at+64-to, 0))
			if !visit(at, binary.BigEndian.Uint64(rest), mask) {
				return
			}
		}
		at = next
	}
}

func cmdBitCount(k *Keyspace, args [][]byte) Value {
	r := parseBitRange(args[2:])
	s, n := k.openBuffer(args[1]), 0
	if r.start < 0 && r.end < 0 && r.start > r.end {
		return Int(0)
	}
	from, to := r.offsets(s.size)
	for at := from; at < to; at = (at/chunkBits + 1) * chunkBits {
		c := s.chunk(at / chunkBits)
		n += countBits(c, at%chunkBits, min(to-at+at%chunkBits, 8*len(c)))
	}
	return Int(n)
}

// countBits counts the set bits of b with from <= offset < to.
func countBits(b []byte, from, to int) (n int) {
	if from >= to {
		return 0
	}
	b = b[from/8 : (to+7)/8]
	n -= bits.OnesCount8(b[0]&^(0xff>>(from%8))) + bits.OnesCount8(b[len(b)-1]&^(0xff<<(-to&7)))
	for ; len(b) >= 32; b = b[32:] {
		n += bits.OnesCount64(binary.LittleEndian.Uint64(b)) + bits.OnesCount64(binary.LittleEndian.Uint64(b[8:])) +
			bits.OnesCount64(binary.LittleEndian.Uint64(b[16:])) + bits.OnesCount64(binary.LittleEndian.Uint64(b[24:]))
	}
	for _, c := range b {
		n += bits.OnesCount8(c)
	}
	return n
}

func cmdBitPos(k *Keyspace, args [][]byte) Value {
	bit := intArg(args[2])
	if bit&^1 != 0 {
		fail("ERR The bit argument must be 1 or 0.")
	}
	r := parseBitRange(args[3:])
	s := k.openBuffer(args[1])
	if s.o.kind == KindNone {
		return Int(-bit)
	}
	from, to := r.offsets(s.size)
	position := -1
	if bit == 0 && len(args) < 5 && from < to {
		position = to // without an end, the string counts as followed by zeros
	}
	s.eachWord(from, to, bit == 1, func(offset int, word, mask uint64) bool {
		if bit == 0 {
			word = ^word
		}
		if word&mask != 0 {
			position = offset + bits.LeadingZeros64(word&mask)
		}
		return word&mask == 0
	})
	return Int(position)
}

func cmdBitOp(k *Keyspace, args [][]byte) Value {
	op := lower(args[1])
	switch {
	case op != "and" && op != "or" && op != "xor" && op != "not":
		fail(errSyntax)
	case op == "not" && len(args) != 4:
		fail("ERR BITOP NOT must be called with a single source key.")
	}
	sources, size := make([]*stringBuffer, len(args)-3), 0
	for i, key := range args[3:] {
		sources[i] = k.openBuffer(key)
		size = max(size, sources[i].size)
	}
	chunks := map[int][]byte{}
	for i := range chunksOf(size) {
		c := slices.Clone(sources[0].chunk(i))
		for _, s := range sources[1:] {
			other := s.chunk(i)
			k.spend(elementWork + len(other))
			c = combineBits(op, c, other)
		}
		if op == "not" {
			c = append(c, make([]byte, min(chunkBytes, size-i*chunkBytes)-len(c))...)
			subtle.XORBytes(c, c, allOnes)
		}
		k.spend(writeWork + len(c))
		if len(c) > 0 {
			chunks[i] = c
		}
	}
	target := k.overwrite(args[2])
	if size == 0 {
		k.remove(target)
	} else {
		(&stringBuffer{k: k, o: target, size: size, edited: chunks}).save()
	}
	k.notifyStore(keyevent.String, "set", target)
	return Int(size)
}

// combineBits applies and, or or xor to two chunks whose zeros at the end may be missing. It changes a.
func combineBits(op string, a, b []byte) []byte {
	n := min(len(a), len(b))
	if op == "xor" {
		subtle.XORBytes(a, a[:n], b)
		return append(a, b[n:]...)
	}
	// a|b is a^b^(a&b), so one loop serves both.
	either, i := -uint64(btoi(op == "or")), 0
	for ; i+8 <= n; i += 8 {
		x, y := binary.LittleEndian.Uint64(a[i:]), binary.LittleEndian.Uint64(b[i:])
		binary.LittleEndian.PutUint64(a[i:], x&y^(x^y)&either)
	}
	for ; i < n; i++ {
		a[i] = a[i]&b[i] ^ (a[i]^b[i])&byte(either)
	}
	if op == "and" {
		return a[:n]
	}
	return append(a, b[n:]...)
}

var allZeros, allOnes = make([]byte, chunkBytes), bytes.Repeat([]byte{0xff}, chunkBytes)
