// Package hll is Valkey's HyperLogLog, in its string format, so that values can be copied between Tercet and Valkey.
//
// A value has a header of 16 bytes: "HYLL", the encoding, three unused bytes, and a cached count in little-endian order whose highest
// bit means that it is out of date. 16,384 registers follow. The dense encoding has 6 bits for each, lowest bits first. The sparse one
// is a sequence of runs:
//
//	00nnnnnn           n+1 registers are 0
//	01nnnnnn nnnnnnnn  n+1 registers are 0
//	1vvvvvnn           n+1 registers are v+1
package hll

import (
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
)

const (
	magic       = "HYLL"
	headerBytes = 16
	indexBits   = 14
	registers   = 1 << indexBits
	packedBytes = registers * 6 / 8
	// Eight registers take groupBytes.
	groupBytes = 6
	// rankMax is the highest value that an element gives a register.
	rankMax = 64 - indexBits + 1

	encodingDense, encodingSparse = 0, 1
	// A value is sparse up to these bounds. The first is Valkey's default for hll-sparse-max-bytes.
	sparseBytesMax, sparseRankMax = 3000, 32
	shortZerosMax, valueRunMax    = 64, 4

	stale = 1 << 63
)

// BytesMax bounds a valid value: a sparse one with two bytes per register.
const BytesMax = headerBytes + 2*registers

// The errors of Parse.
var (
	ErrFormat  = errors.New("not a HyperLogLog value")
	ErrCorrupt = errors.New("the runs of a sparse HyperLogLog value do not cover its registers")
)

// Sketch is a decoded value. The zero Sketch is empty.
type Sketch struct {
	// packed is the dense encoding, and two more bytes so that the last group is within eight.
	packed [packedBytes + 2]byte
	dense  bool
	cached uint64
}

// Parse decodes a value into an empty sketch.
func (s *Sketch) Parse(b []byte) error {
	if len(b) < headerBytes || string(b[:4]) != magic || b[4] > encodingSparse || b[4] == encodingDense && len(b) != headerBytes+packedBytes {
		return ErrFormat
	}
	s.dense, s.cached = b[4] == encodingDense, binary.LittleEndian.Uint64(b[8:])
	b = b[headerBytes:]
	if s.dense {
		copy(s.packed[:], b)
		return nil
	}
	at := 0
	for ; len(b) > 0 && at < registers; b = b[1:] {
		switch op := b[0]; {
		case op < 0x40:
			at += int(op) + 1
		case op < 0x80 && len(b) > 1:
			b = b[1:]
			at += int(op&0x3f)<<8 + int(b[0]) + 1
		case op < 0x80:
			return ErrCorrupt
		default:
			for end := at + int(op&3) + 1; at < end; at++ {
				s.raise(at%registers, op>>2&0x1f+1)
			}
		}
	}
	if at != registers || len(b) > 0 {
		return ErrCorrupt
	}
	return nil
}

func (s *Sketch) register(i int) byte {
	return byte(binary.LittleEndian.Uint16(s.packed[i*6/8:]) >> (i * 6 % 8) & 0x3f)
}

// group returns the eight registers that begin at a byte.
func (s *Sketch) group(at int) uint64 {
	return binary.LittleEndian.Uint64(s.packed[at:]) & (1<<(8*groupBytes) - 1)
}

// raise sets a register to rank if it is lower, and reports whether it was.
func (s *Sketch) raise(i int, rank byte) bool {
	if s.register(i) >= rank {
		return false
	}
	pair, shift := s.packed[i*6/8:], i*6%8
	binary.LittleEndian.PutUint16(pair, binary.LittleEndian.Uint16(pair)&^(0x3f<<shift)|uint16(rank)<<shift)
	s.dense = s.dense || rank > sparseRankMax
	return true
}

// Add adds an element and reports whether that has changed a register.
func (s *Sketch) Add(element []byte) bool {
	h := murmur64A(element)
	changed := s.raise(int(h%registers), byte(bits.TrailingZeros64(h>>indexBits|1<<(64-indexBits))+1))
	if changed {
		s.Invalidate()
	}
	return changed
}

// Merge adds the elements of another sketch.
func (s *Sketch) Merge(other *Sketch) {
	for at := 0; at < packedBytes; at += groupBytes {
		if mine, theirs := s.group(at), other.group(at); theirs&^mine != 0 {
			for shift := 0; shift < 8*groupBytes; shift += 6 {
				if mask := uint64(0x3f) << shift; theirs&mask > mine&mask {
					mine = mine&^mask | theirs&mask
				}
			}
			binary.LittleEndian.PutUint32(s.packed[at:], uint32(mine))
			binary.LittleEndian.PutUint16(s.packed[at+4:], uint16(mine>>32))
		}
	}
	s.dense = s.dense || other.dense
	s.Invalidate()
}

// Invalidate marks the cached count as out of date.
func (s *Sketch) Invalidate() { s.cached |= stale }

// Bytes returns the encoding. A sketch that has been dense stays so.
func (s *Sketch) Bytes() []byte {
	b := binary.LittleEndian.AppendUint64([]byte(magic+"\x01\x00\x00\x00"), s.cached)
	for at := 0; !s.dense && len(b) <= sparseBytesMax; {
		if at == registers {
			return b
		}
		rank, n := s.register(at), s.runAt(at)
		switch at += n; {
		case rank != 0:
			b = append(b, 0x80|(rank-1)<<2|byte(n-1))
		case n <= shortZerosMax:
			b = append(b, byte(n-1))
		default:
			b = append(b, 0x40|byte((n-1)>>8), byte(n-1))
		}
	}
	b[4] = encodingDense
	return append(b[:headerBytes], s.packed[:packedBytes]...)
}

// runAt returns the length of the sparse run that begins at a register.
func (s *Sketch) runAt(start int) int {
	rank, end := s.register(start), start+1
	for end < registers && s.register(end) == rank && (rank == 0 || end-start < valueRunMax) {
		end++
		for rank == 0 && end%8 == 0 && end+8 < registers && s.group(end*6/8) == 0 {
			end += 8
		}
	}
	return end - start
}

// Count estimates the number of different elements, with the estimator of Otmar Ertl, "New cardinality estimation algorithms for
// HyperLogLog sketches" (2017). Each product is rounded by a conversion, so that no platform fuses it with an addition.
func (s *Sketch) Count() int64 {
	if s.cached&stale == 0 {
		return int64(s.cached)
	}
	histogram := s.histogram()
	const m = float64(registers)
	z := float64(m * tau(1-float64(float64(histogram[rankMax])/m)))
	for rank := rankMax - 1; rank >= 1; rank-- {
		z = float64((z + float64(histogram[rank])) / 2)
	}
	z += float64(m * sigma(float64(histogram[0])/m))
	estimate := math.Round(0.5 / math.Ln2 * m * m / z)
	if estimate >= math.MaxInt64 {
		return math.MaxInt64
	}
	return int64(estimate)
}

// histogram counts the registers of each rank. Most have one of a few, so four tables spare an increment the wait for the last one.
func (s *Sketch) histogram() (counts [64]int) {
	var tables [4][64]uint16
	for at := 0; at < packedBytes; at += groupBytes {
		g := s.group(at)
		if g == 0 {
			counts[0] += 8
			continue
		}
		tables[0][g&63]++
		tables[1][g>>6&63]++
		tables[2][g>>12&63]++
		tables[3][g>>18&63]++
		tables[0][g>>24&63]++
		tables[1][g>>30&63]++
		tables[2][g>>36&63]++
		tables[3][g>>42&63]++
	}
	for rank := range counts {
		counts[rank] += int(tables[0][rank] + tables[1][rank] + tables[2][rank] + tables[3][rank])
	}
	return counts
}

// sigma corrects for the share x of the registers that are 0.
func sigma(x float64) float64 {
	if x == 1 {
		return math.Inf(1)
	}
	sum := x
	for weight, previous := 1.0, -1.0; sum != previous; weight *= 2 {
		x = float64(x * x)
		previous, sum = sum, sum+float64(x*weight)
	}
	return sum
}

// tau corrects for the share 1-x of the registers that are at rankMax.
func tau(x float64) float64 {
	if x == 0 || x == 1 {
		return 0
	}
	sum := 1 - x
	for weight, previous := 0.5, -1.0; sum != previous; weight /= 2 {
		x = math.Sqrt(x)
		previous, sum = sum, sum-float64((1-x)*(1-x)*weight)
	}
	return sum / 3
}

// murmur64A is Austin Appleby's MurmurHash64A with Valkey's seed.
func murmur64A(b []byte) uint64 {
	const seed, factor, shift = 0xadc83b19, 0xc6a4a7935bd1e995, 47
	h := seed ^ uint64(len(b))*factor
	for ; len(b) >= 8; b = b[8:] {
		word := binary.LittleEndian.Uint64(b) * factor
		h = (h ^ (word^word>>shift)*factor) * factor
	}
	if len(b) > 0 {
		var last [8]byte
		copy(last[:], b)
		h = (h ^ binary.LittleEndian.Uint64(last[:])) * factor
	}
	h = (h ^ h>>shift) * factor
	return h ^ h>>shift
}
