package kv

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/kv/kvtest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// checkRows checks the trees and blobs of a collection, and that its object has no other rows.
func (m *memory) checkRows(key string) (height int) {
	m.tb.Helper()
	_, err := m.guard(func() Value {
		o := m.open([]byte(key))
		if o.id == 0 {
			return Null
		}
		var t tree
		rows := 0
		switch o.kind {
		case KindList:
			l := m.listOf(o)
			t, rows = l.middle, len(l.blobsIn(nil, 0, l.len()))
			if uint64(rows) != o.blobs {
				m.tb.Fatalf("%d blobs are counted as %d", rows, o.blobs)
			}
		case KindHash:
			h := m.hashOf(o)
			t, rows = h.fields.tree, m.checkTree(&h.deadlines)+m.checkFields(h)
		default:
			t = m.treeOf(o)
			rows = t.count * btoi(o.kind == KindZSet)
		}
		rows += m.checkTree(&t)
		prefix := m.prefix(o, 0)
		check(m.rows.Overlay.Scan(prefix, nil, func(key, _ []byte) bool {
			rows -= btoi(bytes.HasPrefix(key, prefix))
			return bytes.HasPrefix(key, prefix)
		}))
		if rows != 0 {
			m.tb.Fatalf("%d rows are unreachable", -rows)
		}
		height = t.height
		return Null
	})
	if err != nil {
		m.tb.Fatal(err)
	}
	return height
}

// checkFields checks that a hash has exactly the deadlines of its fields, and returns the number of its chunks.
func (m *memory) checkFields(h *hash) (chunks int) {
	var deadlines []int64
	h.fields.each(func(e entry) bool {
		f := parseField(e)
		chunks += chunksOf(f.size) * btoi(f.blob != 0)
		if f.expiry.At != 0 {
			if _, _, found := h.deadlines.seek(deadlineKey(f.expiry.At, e.key)); !found {
				m.tb.Fatalf("%.20q has no deadline", e.key)
			}
			deadlines = append(deadlines, f.expiry.At)
		}
		return true
	})
	var first, last int64
	if len(deadlines) > 0 {
		first, last = slices.Min(deadlines), slices.Max(deadlines)*int64(btoi(len(deadlines) == h.fields.count))
	}
	if o := h.fields.o; len(deadlines) != h.deadlines.count || o.firstDeadline != first || o.lastDeadline != last {
		m.tb.Fatalf("%d deadlines from %d to %d are stored as %d and %+v", len(deadlines), first, last, h.deadlines.count, o.extension)
	}
	return chunks
}

// checkTree checks the order, the counts and the sizes of a tree's nodes, and returns their number.
func (m *memory) checkTree(t *tree) (rows int) {
	// visit returns the number of elements, whose keys must be at least low and below high.
	var visit func(number uint64, height int, low, high []byte) int
	visit = func(number uint64, height int, low, high []byte) (count int) {
		rows++
		node, entries, last := t.load(number), 0, 0
		for rest := node; len(rest) > 0; entries++ {
			last = len(rest)
			if height == 0 {
				var key []byte
				key, _, rest = cutEntry(rest)
				if t.o.kind != KindList && (bytes.Compare(key, low) < 0 || high != nil && bytes.Compare(key, high) >= 0) {
					m.tb.Fatalf("key %.20q is not between %.20q and %.20q", key, low, high)
				}
				low, count = append(bytes.Clone(key), 0), count+1
				continue
			}
			var c child
			end := high
			c, rest = cutChild(rest)
			if len(rest) > 0 {
				end, _, _ = cutEntry(rest)
			}
			if n := visit(c.node, height-1, low, end); n != c.count || n == 0 {
				m.tb.Fatalf("a child with %d elements is counted as %d", n, c.count)
			}
			low, count = end, count+c.count
		}
		// An inner node has at least two children, so its last one may not have fitted.
		if len(node)-last*btoi(height > 0) > nodeBytes && entries > 1+2*btoi(height > 0) {
			m.tb.Fatalf("a node of height %d has %d bytes in %d entries", height, len(node), entries)
		}
		return count
	}
	if t.root != 0 && visit(t.root, t.height, nil, nil) != t.count {
		m.tb.Fatal("the header's count is wrong")
	}
	return rows
}

// runModel calls step with growing and shrinking in turn, and compares the key with the model now and then.
func runModel(t *testing.T, step func(m *memory, r *rand.Rand, grow bool), read []string, model func() []string) {
	m, r := newMemory(t), rand.New(rand.NewPCG(testenv.Seed(t), 0))
	m.Room = 64 << 20
	steps, highest := 600, 0
	if testenv.Campaign() {
		steps = 100_000
	} else if testing.Short() {
		steps = 100
	}
	for i := range steps {
		step(m, r, i%600 < 300)
		if i%50 == 0 {
			highest = max(highest, m.checkRows("k"))
			got := texts(m.do(read...))
			if kvtest.Unordered(read) != 0 {
				slices.Sort(got)
			}
			if want := model(); !slices.Equal(got, want) || t.Failed() {
				t.Fatalf("after step %d the key has %d items and the model %d, or they differ", i, len(got), len(want))
			}
		}
	}
	if highest < 2 && !testing.Short() {
		t.Errorf("the tree reached only height %d", highest)
	}
}

// element returns a text whose length depends on n. Long ones share a prefix, which makes separators long.
func element(n int) string {
	return strings.Repeat("x", []int{0, 0, 0, 30, 200, 700}[n%6]+3000*btoi(n%97 == 0)+20000*btoi(n%211 == 0)) + strconv.Itoa(n)
}

func TestListModel(t *testing.T) {
	var model []string
	runModel(t, func(m *memory, r *rand.Rand, grow bool) {
		e, i := element(r.IntN(3000)), r.IntN(len(model)+1)
		switch op := r.IntN(10); {
		case i == len(model) || op < 5 && grow:
			words := []string{[]string{"LPUSH", "RPUSH"}[op%2], "k"}
			for range 1 + r.IntN(1+op*30) {
				words = append(words, element(r.IntN(3000)))
				model = slices.Insert(model, len(model)*(op%2), words[len(words)-1])
			}
			m.do(words...)
		case op < 2:
			n := min(len(model), r.IntN(80))
			m.want(fmt.Sprint("LPOP k ", n), fmt.Sprint(model[:n]))
			model = model[n:]
		case op < 5:
			from, to := min(i, r.IntN(20)), max(i+1, len(model)-r.IntN(60))
			if !grow && r.IntN(100) == 0 {
				from, to = i, i+1
			}
			m.want(fmt.Sprint("LTRIM k ", from, " ", to-1), "OK")
			model = model[from:to]
		case op == 5:
			m.want(fmt.Sprint("LSET k ", i, " ", e), "OK")
			model[i] = e
		case op == 6:
			m.do("LINSERT", "k", "AFTER", model[i], e)
			model = slices.Insert(model, slices.Index(model, model[i])+1, e)
		case op == 7:
			e = model[i]
			m.do("LREM", "k", "0", e)
			model = slices.DeleteFunc(model, func(other string) bool { return other == e })
		case op == 8:
			e = model[len(model)-1]
			m.want("RPOPLPUSH k k", e)
			model = slices.Insert(model[:len(model)-1], 0, e)
		default:
			m.want(fmt.Sprint("LINDEX k ", i), model[i])
		}
	}, []string{"LRANGE", "k", "0", "-1"}, func() []string { return model })
}

func TestSortedSetModel(t *testing.T) {
	var model []scored
	remove := func(member string) {
		model = slices.DeleteFunc(model, func(s scored) bool { return string(s.member) == member })
	}
	runModel(t, func(m *memory, r *rand.Rand, grow bool) {
		i := r.IntN(len(model) + 1)
		switch op := r.IntN(8); {
		case i == len(model) || op < 5 && grow:
			words, before, spread := []string{"ZADD", "k"}, len(model), []int{10000, 10000, 10000, 5}[r.IntN(4)]
			for range 1 + r.IntN(30) {
				s := scored{[]byte(element(r.IntN(spread))), float64(r.IntN(9) - 4)}
				words = append(words, fmt.Sprint(s.score), string(s.member))
				remove(string(s.member))
				at, _ := slices.BinarySearchFunc(model, s, compareScored)
				model = slices.Insert(model, at, s)
			}
			m.want(strings.Join(words, " "), fmt.Sprint(len(model)-before))
		case op < 3:
			to := min(len(model), i+1+r.IntN(20))
			m.want(fmt.Sprint("ZREMRANGEBYRANK k ", i, " ", to-1), fmt.Sprint(to-i))
			model = slices.Delete(model, i, to)
		case op < 6:
			words, before := []string{"ZREM", "k"}, len(model)
			for range 1 + r.IntN(1+op%2*20) { // neighbours, some of them twice
				words = append(words, string(model[min(i+r.IntN(20), before-1)].member))
			}
			for _, member := range words[2:] {
				remove(member)
			}
			m.want(strings.Join(words, " "), fmt.Sprint(before-len(model)))
		case op == 6:
			m.want("ZPOPMIN k", fmt.Sprintf("[%s %v]", model[0].member, model[0].score))
			model = model[1:]
		default:
			m.want("ZRANK k "+string(model[i].member)+" WITHSCORE", fmt.Sprintf("[%d %v]", i, model[i].score))
		}
	}, []string{"ZRANGE", "k", "0", "-1", "WITHSCORES"}, func() (items []string) {
		for _, s := range model {
			items = append(items, string(s.member), fmt.Sprint(s.score))
		}
		return items
	})
}

func TestHashModel(t *testing.T) {
	model := map[string]string{}
	runModel(t, func(m *memory, r *rand.Rand, grow bool) {
		for _, fields := range []int{1, 1, 1, r.IntN(40) + 1} {
			command, before := "HDEL k", len(model)
			if grow {
				command = "HSET k"
			}
			for i := range fields {
				field := strconv.Itoa(r.IntN(2000))
				if old, had := model[field]; had && i == 0 {
					m.want("HGET k "+field, old)
				}
				delete(model, field)
				command += " " + field
				if grow {
					model[field] = element(r.IntN(10000))
					command += " " + model[field]
				}
			}
			m.want(command, fmt.Sprint(max(len(model)-before, before-len(model))))
		}
	}, []string{"HVALS", "k"}, func() []string { return slices.Sorted(maps.Values(model)) })
}

// TestRandomCommands checks, for every command, the rules of memory.try, the rows, and that two replicas stay equal.
func TestRandomCommands(t *testing.T) {
	g := kvtest.Generator{Rand: rand.New(rand.NewPCG(testenv.Seed(t), 0))}
	a, b, seen := newMemory(t), newMemory(t), map[string]bool{}
	for i := range 8000 {
		g.Large = i < 500 && !testing.Short()
		args := g.Command()
		seen[strings.ToLower(args[0])] = true
		if i%20 == 0 {
			args = []string{"SPOP", "set1", "2"}
		}
		if x, y := a.do(args...), b.do(args...); !bytes.Equal(x.AppendTo(nil), y.AppendTo(nil)) {
			t.Fatalf("%.30q: replies differ", args)
		}
		if i%50 == 0 {
			for _, key := range []string{"list1", "set1", "zset1", "hash1"} {
				if a.do("MGET", key).Items[0].IsNull() {
					a.checkRows(key)
				}
			}
		}
	}
	if !maps.Equal(a.dump(), b.dump()) {
		t.Error("the rows differ")
	}
	for _, cmd := range slices.Concat(dataCommands, levelFourCommands) {
		if !seen[cmd.Name] {
			t.Errorf("kvtest does not generate %s", cmd.Name)
		}
	}
}

func (m *memory) dump() map[string]string {
	rows := map[string]string{}
	m.rows.Changes(func(key string, value []byte) bool { rows[key] = string(value); return true })
	return rows
}

// FuzzCommands runs lines of words. No arguments may cause a panic or break the rules of memory.try.
func FuzzCommands(f *testing.F) {
	g := kvtest.Generator{Rand: rand.New(rand.NewPCG(1, 0))}
	for range 30 {
		var lines []string
		for range 20 {
			lines = append(lines, strings.Join(g.Command(), " "))
		}
		f.Add(strings.Join(lines, "\n"))
	}
	f.Fuzz(func(t *testing.T, input string) {
		m := newMemory(t)
		for line := range strings.SplitSeq(input, "\n") {
			if words := strings.Split(line, " "); lookupWord(words[0]) != nil {
				m.try(words...)
			}
		}
	})
}
