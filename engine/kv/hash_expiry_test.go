package kv

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

func TestFieldExpiry(t *testing.T) {
	m := newMemory(t)
	m.want("HSET h a 1 b 2 c 3 d 4", "4")
	m.want("HPEXPIRE h 1500 FIELDS 5 a b c d x", "[1 1 1 1 -2]")
	m.want("HINCRBY h a 1", "2")
	m.want("HSET h b 5", "0")
	m.want("HGETEX h EX 9 FIELDS 1 c", "[3]")
	m.want("HPTTL h FIELDS 4 a b c x", "[1500 -1 9000 -2]")
	m.want("HTTL h FIELDS 1 a", "[2]")
	m.Now += 1500
	m.want("HGETALL h", "[b 5 c 3]")
	m.want("HLEN h", "2")
	m.want("HDEL h a", "0")
	m.want("HINCRBY h d 1", "1")
	m.want("HTTL h FIELDS 1 d", "[-1]")
	m.want("HGETDEL h FIELDS 3 b b d", "[5 null 1]")
	m.want("RENAME h g", "OK")
	m.want("MOVE g 1", "1")
	m.DB = 1
	m.want("TTL g", "-1")
	m.Now += 7499
	if m.sweep(10) != 0 {
		t.Error("a field was reclaimed early")
	}
	m.want("EXISTS g", "1")
	m.Now++
	m.want("EXISTS g", "0")
	m.want("KEYS *", "[]")
	m.sweep(10)
	m.wantNoRows()
}

func TestExpiredFieldsAreReclaimedInSteps(t *testing.T) {
	m := newMemory(t)
	for _, key := range []string{"a", "b"} {
		m.fill("HSET", key, 1000, func(i int) []string { return append(member(i), "v") })
		words := []string{"HPEXPIRE", key, "5", "FIELDS", "999"}
		for i := range 999 {
			words = append(words, member(i)...)
		}
		m.do(words...)
	}
	m.want("PEXPIRE b 100", "1")
	m.Now += 5
	m.want("HRANDFIELD a -2", "[job:999 job:999]")
	if calls := m.sweep(100); calls != 20 {
		t.Errorf("1,998 fields were reclaimed in %d steps of 100", calls)
	}
	m.checkRows("a")
	m.want("HKEYS b", "[job:999]")
	m.want("HDEL a job:999", "1")
	m.Now += 95
	m.sweep(100)
	m.wantNoRows()
}

// TestFieldExpiryModel compares a hash with a map while time passes. A second replica, whose Sweeper forgets, must keep the same rows.
func TestFieldExpiryModel(t *testing.T) {
	type modelField struct {
		value string
		at    int64
	}
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for _, span := range []int{4, 40, 400} {
		m, replica, model := newMemory(t), newMemory(t), map[string]modelField{}
		want := func(command, want string) {
			t.Helper()
			m.want(command, want)
			replica.want(command, want)
		}
		for step := range 600 {
			names, before := make([]string, 1+r.IntN(1+span/10+2)), len(model)
			for i := range names {
				names[i] = strconv.Itoa(r.IntN(span))
			}
			ttl, counted := int64(r.IntN(60)), fmt.Sprint(" FIELDS ", len(names), " ")
			var pairs, results []string
			set := func(at func(old modelField) int64) {
				for _, name := range names {
					value := element(r.IntN(1000)) + strings.Repeat("y", 5000*btoi(r.IntN(20) == 0))
					pairs, model[name] = append(pairs, name, value), modelField{value, at(model[name])}
				}
			}
			switch r.IntN(6) {
			case 0:
				set(func(modelField) int64 { return 0 })
				want("HSET k "+strings.Join(pairs, " "), fmt.Sprint(len(model)-before))
			case 1:
				set(func(modelField) int64 { return m.Now + ttl })
				want(fmt.Sprint("HSETEX k PX ", ttl, counted, strings.Join(pairs, " ")), "1")
			case 2:
				set(func(old modelField) int64 { return old.at })
				want("HSETEX k KEEPTTL"+counted+strings.Join(pairs, " "), "1")
			case 3:
				for _, name := range names {
					delete(model, name)
				}
				want("HDEL k "+strings.Join(names, " "), fmt.Sprint(before-len(model)))
			default:
				for _, name := range names {
					switch f, found := model[name]; {
					case !found:
						results = append(results, "-2")
					case ttl == 0:
						delete(model, name)
						results = append(results, "2")
					default:
						model[name], results = modelField{f.value, m.Now + ttl}, append(results, "1")
					}
				}
				want(fmt.Sprint("HPEXPIRE k ", ttl, counted, strings.Join(names, " ")), fmt.Sprint(results))
			}
			m.Now += int64(r.IntN(8))
			maps.DeleteFunc(model, func(_ string, f modelField) bool { return f.at != 0 && f.at <= m.Now })
			replica.Now, *replica.Sweeper = m.Now, (Sweeper{})
			if step%3 == 0 {
				m.Sweep(3)
				replica.Sweep(3)
			}
			want("HLEN k", fmt.Sprint(len(model)))
			want("EXISTS k", fmt.Sprint(min(len(model), 1)))
			if step%20 == 0 {
				want("COPY k copy REPLACE", fmt.Sprint(min(len(model), 1)))
				m.checkRows("k")
				m.checkRows("copy")
				got := map[string]string{}
				for pair := range slices.Chunk(texts(m.do("HGETALL", "k")), 2) {
					got[pair[0]] = pair[1]
				}
				if !maps.EqualFunc(got, model, func(value string, f modelField) bool { return value == f.value }) || t.Failed() {
					t.Fatalf("after step %d the hash differs from the model", step)
				}
			}
		}
		if !maps.Equal(m.dump(), replica.dump()) {
			t.Error("the rows of the replicas differ")
		}
		m.do("DEL", "k", "copy")
		m.wantNoRows()
	}
}

func TestLengthReportsTheLastExpiryItCounts(t *testing.T) {
	m := newMemory(t)
	m.do("HSET", "h", "kept", "v")
	m.do("HSETEX", "h", "PX", "1", "FIELDS", "1", "a", "v")
	m.do("HSETEX", "h", "PX", "2", "FIELDS", "1", "b", "v")
	m.Now += 3
	m.want("HLEN h", "1")
	if m.Lapsed != m.Now-1 {
		t.Errorf("Lapsed is %d at %d", m.Lapsed, m.Now)
	}
}
