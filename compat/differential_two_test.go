package compat

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/nodetest"
)

// What one client does to another, compared with redis-server 7.0: what wakes a blocked read and what it is given, and what
// makes a watched transaction fail.

// couple is one server with two clients. one waits or watches, other does something meanwhile.
type couple struct {
	one, other *peer
	id         string // of one
}

func newCouple(t testing.TB, addr string, v3 bool) *couple {
	t.Helper()
	s := &couple{one: dialPeer(t, addr, v3), other: dialPeer(t, addr, v3)}
	s.id = s.one.all(t, []step{{"CLIENT", "ID"}})[0].text
	return s
}

// blocked reports whether one waits.
func (s *couple) blocked(t testing.TB) bool {
	t.Helper()
	return strings.Contains(s.other.all(t, []step{{"INFO", "clients"}})[0].text, "blocked_clients:1\r\n")
}

// duel is both servers with the same state, and what was done to them since they were empty.
type duel struct {
	t            testing.TB
	ours, theirs *couple
	done         []string
}

// both has the same commands done on both sides, by the client that of names, and compares the replies.
func (d *duel) both(of func(*couple) *peer, steps ...step) (us, them []value) {
	d.t.Helper()
	for _, s := range steps {
		d.done = append(d.done, fmt.Sprintf("%q", []string(s)))
	}
	us, them = of(d.ours).all(d.t, steps), of(d.theirs).all(d.t, steps)
	for i := range steps {
		d.same(fmt.Sprintf("%q", []string(steps[i])), us[i], them[i])
	}
	return us, them
}

// same compares two replies. Errors are worded anew in later releases where a key or a group has gone from under a read.
func (d *duel) same(what string, us, them value) {
	d.t.Helper()
	if us.t == '-' && them.t == '-' {
		return
	}
	if us, them := us.String(), them.String(); us != them {
		d.t.Fatalf("%s: tercet %s, redis %s\n  %s", what, us, them, strings.Join(d.done, "\n  "))
	}
}

func one(s *couple) *peer   { return s.one }
func other(s *couple) *peer { return s.other }

// TestDifferentialWoken: a random read blocks, another client does random things, and it is woken by the same of them in Tercet
// as in Redis, and given the same.
func TestDifferentialWoken(t *testing.T) {
	testenv.Integration(t)
	woken := 0
	rounds := duels(t, func(d *duel, r *rand.Rand) {
		pick := func(list ...string) string { return list[r.IntN(len(list))] }
		next := 10
		add := func(key string) step {
			next++
			return step{"XADD", key, fmt.Sprint(next, "-", r.IntN(3)), "n", fmt.Sprint(next)}
		}
		d.both(other, add("s1"), add("s2"), step{"XGROUP", "CREATE", "s1", "g", "$"}, step{"XGROUP", "CREATE", "s2", "g", "$"})
		read := pick("XREAD BLOCK 0 STREAMS s1 $", "XREAD COUNT 1 BLOCK 0 STREAMS s2 s1 $ $", "XREAD BLOCK 0 STREAMS none $",
			"XREADGROUP GROUP g c BLOCK 0 STREAMS s1 >", "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS s1 s2 > >", "XREADGROUP GROUP g c BLOCK 0 NOACK STREAMS s2 >")
		d.done = append(d.done, read)
		answers := make([]chan value, 2)
		for i, s := range []*couple{d.ours, d.theirs} {
			answers[i] = make(chan value, 1)
			go func() {
				defer close(answers[i]) // also when the connection breaks
				answers[i] <- s.one.all(t, []step{strings.Fields(read)})[0]
			}()
			waitFor(t, "the read to block", func() bool { return s.blocked(t) })
		}
		for range 6 {
			switch r.IntN(10) {
			case 0:
				d.both(other, step{"DEL", pick("s1", "s2")})
			case 1:
				d.both(other, step{"XGROUP", "DESTROY", pick("s1", "s2"), "g"})
			case 2:
				d.both(other, step{"XTRIM", pick("s1", "s2"), "MAXLEN", "0"})
			case 3:
				d.both(other, step{"XREADGROUP", "GROUP", "g", "d", "STREAMS", pick("s1", "s2"), ">"})
			case 4:
				// To one stream: Redis gives a waiting client those of the first of its streams alone, Tercet those of all.
				key := pick("s1", "s2")
				d.both(other, step{"MULTI"}, add(key), add("elsewhere"), add(key), step{"EXEC"})
			case 5:
				d.both(other, step{"SET", "none", "x"}, step{"DEL", "none"})
			default:
				d.both(other, add(pick("s1", "s2", "elsewhere", "none")))
			}
			if !d.theirs.blocked(t) { // Redis has answered before it took the next command
				woken++
				d.same(read, <-answers[0], <-answers[1])
				return
			}
		}
		for _, s := range []*couple{d.ours, d.theirs} {
			s.other.all(t, []step{{"CLIENT", "UNBLOCK", s.id}})
		}
		d.same(read+" released", <-answers[0], <-answers[1])
	})
	if woken == 0 {
		t.Errorf("%d of %d reads were woken: this shows little", woken, rounds)
	}
}

// TestDifferentialWatch: a transaction watches a key, another client does something, and the transaction fails in Tercet when it
// does in Redis.
func TestDifferentialWatch(t *testing.T) {
	testenv.Integration(t)
	failed := 0
	rounds := duels(t, func(d *duel, r *rand.Rand) {
		pick := func(list ...string) string { return list[r.IntN(len(list))] }
		d.both(other, step{"XADD", "s1", "1-1", "f", "v"}, step{"XADD", "s1", "2-1", "f", "v"}, step{"XADD", "s2", "1-1", "f", "v"}, step{"SET", "str", "x"},
			step{"XGROUP", "CREATE", "s1", "g", "0"})
		d.both(one, step{"WATCH", pick("s1", "str", "s2")})
		for range r.IntN(6) {
			d.both(other, strings.Fields(pick("XADD s1 5-* f v", "XADD s2 5-* f v", "SET str y", "SET str x", "DEL str", "DEL s2", "XDEL s1 1-1", "XDEL s1 9-9",
				"XTRIM s1 MAXLEN 1", "XTRIM s1 MAXLEN 100", "XLEN s1", "XRANGE s2 - +", "GET str", "TYPE s1", "TTL str", "EXPIRE str 1000", "PERSIST str",
				"RENAME s2 s1", "SET elsewhere 1", "XREAD STREAMS s1 0")))
		}
		if r.IntN(10) == 0 {
			d.both(one, step{"UNWATCH"})
		}
		_, them := d.both(one, step{"MULTI"}, step{"SET", "did", "it"}, step{"EXEC"})
		if len(them[2].list) == 0 {
			failed++
		}
		d.both(other, step{"GET", "did"})
	})
	if failed == 0 || failed == rounds {
		t.Errorf("%d of %d transactions failed: this shows little", failed, rounds)
	}
}

// duels runs a test of two clients many times, through every node and in both protocols, and returns how often.
func duels(t *testing.T, round func(d *duel, r *rand.Rand)) (rounds int) {
	rounds = 40
	if campaign() {
		rounds = 2000
	}
	var addrs []string
	for _, node := range nodetest.Start(t, 3) {
		_, addr := start(t, Options{Backend: node, FlushAllowed: true})
		addrs = append(addrs, addr)
	}
	redis := redisServer(t)
	seed := testenv.Seed(t)
	var pairs []*duel
	for i := range 6 {
		pairs = append(pairs, &duel{t: t, ours: newCouple(t, addrs[i%3], i < 3), theirs: newCouple(t, redis, i < 3)})
	}
	for i := range rounds {
		d := pairs[i%len(pairs)]
		d.done = nil
		d.both(other, step{"FLUSHALL"})
		round(d, rand.New(rand.NewPCG(seed, uint64(i))))
	}
	return rounds
}
