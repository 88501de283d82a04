package kv

import (
	"math"
	"slices"
)

// operand is a set or a sorted set in a union, an intersection or a difference. A set's members have the score 1.
type operand struct {
	tree
	weight float64
}

// each visits the members with their unweighted scores.
func (o *operand) each(visit func(m scored) bool) {
	o.walk(0, o.count, false, func(e entry) bool { return visit(o.parse(e)) })
}

func (o *operand) parse(e entry) scored {
	if o.o.kind == KindZSet {
		return parseScored(e.key)
	}
	return scored{e.key[cursorBytes*btoi(o.paged):], 1}
}

// scores returns a function that finds a member's score, and will be called about n times. It reads the whole operand if that is
// cheaper than so many searches.
func (o *operand) scores(n int) func(member []byte) (float64, bool) {
	if n*searchWork > o.count*holdWork {
		o.k.spend(o.count * holdWork)
		scores := make(map[string]float64, o.count)
		o.each(func(m scored) bool {
			scores[string(m.member)] = m.score
			return true
		})
		return func(member []byte) (float64, bool) {
			o.k.spend(elementWork + len(member))
			score, found := scores[string(member)]
			return score, found
		}
	}
	if o.o.kind == KindZSet {
		return (&zset{o.tree}).score
	}
	o.k.expect(n * (o.height + 1) * (rowWork + nodeBytes/2))
	set := &dict{o.tree, KindSet}
	return func(member []byte) (float64, bool) { return 1, set.has(member) }
}

// aggregate combines the weighted scores of one member. Like Valkey's, none returns NaN for a first argument that is a number.
type aggregate func(total, score float64) float64

func sum(total, score float64) float64 { return orZero(total + score) }

func least(total, score float64) float64 {
	if score < total {
		return score
	}
	return total
}

func greatest(total, score float64) float64 { return -least(-total, -score) }

func orZero(f float64) float64 {
	if math.IsNaN(f) {
		return 0
	}
	return f
}

// weigh rounds the product, so that no platform fuses it with a following addition.
func (o *operand) weigh(score float64) float64 { return float64(o.weight * score) }

type operation uint8

const (
	union operation = iota
	intersection
	difference
)

// storeName returns the name of the command that stores the result, without the letter of its type.
func (op operation) storeName() string {
	return [...]string{union: "unionstore", intersection: "interstore", difference: "diffstore"}[op]
}

// apply returns the members of the result, in an order that depends only on the operands. An intersection ends at limit members.
func (op operation) apply(operands []operand, combine aggregate, limit int64) []scored {
	k := operands[0].k
	if op != difference {
		// Valkey's order, which decides how a sum is rounded.
		slices.SortStableFunc(operands, func(a, b operand) int { return a.count - b.count })
	}
	if op == union {
		n := k.capacity(operands[len(operands)-1].count)
		places, result := make(map[string]int, n), make([]scored, 0, n)
		for i := range operands {
			operands[i].each(func(m scored) bool {
				k.spend(holdWork)
				m.score = orZero(operands[i].weigh(m.score))
				if at, found := places[string(m.member)]; found {
					result[at].score = combine(result[at].score, m.score)
				} else {
					places[string(m.member)] = len(result)
					result = append(result, m)
				}
				return true
			})
		}
		return result
	}
	first, others := &operands[0], operands[1:]
	lookups := make([]func([]byte) (float64, bool), len(others))
	for i := range others {
		lookups[i] = others[i].scores(atMost(limit, first.count))
	}
	result := make([]scored, 0, k.capacity(atMost(limit, first.count)))
	first.each(func(m scored) bool {
		m.score = orZero(first.weigh(m.score))
		for i, lookup := range lookups {
			score, found := lookup(m.member)
			if found != (op == intersection) {
				return true
			}
			if found {
				m.score = combine(m.score, others[i].weigh(score))
			}
		}
		k.spend(holdWork)
		result = append(result, m)
		return int64(len(result)) < limit
	})
	return result
}
