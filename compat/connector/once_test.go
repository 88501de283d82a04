package connector_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/compat/connector"
	"tercet.dev/tercet/internal/testing/testenv"
)

const (
	incr    = "EVAL return_redis.call('incr',KEYS[1]) 1 "
	get     = "EVAL return_redis.call('get',KEYS[1]) 1 "
	unknown = "-ERR outcome unknown, the command may have been applied"
)

// randomPipeline returns commands of every route. Their replies depend on all earlier ones, and on nothing else.
func randomPipeline(random *rand.Rand) []string {
	lines, entries := []string{"XGROUP CREATE s g 0 MKSTREAM"}, 0
	add := func() string {
		entries++
		return fmt.Sprintf("XADD s %d-1 f v%[1]d", entries)
	}
	makers := []func() []string{
		func() []string { return []string{"INCR n"} },
		func() []string { return []string{"GET n"} },
		func() []string { return []string{incr + "n"} },
		func() []string { return []string{get + "n"} },
		func() []string { return []string{fmt.Sprint("SET n ", random.IntN(100))} },
		func() []string { return []string{"GETDEL n"} },
		func() []string { return []string{fmt.Sprint("RPUSH l ", random.IntN(100))} },
		func() []string { return []string{"LPOP l"} },
		func() []string { return []string{"LRANGE l 0 -1"} },
		func() []string { return []string{"RPUSH l x", "BLPOP l 0"} },
		func() []string { return []string{add()} },
		func() []string { return []string{"XLEN s"} },
		func() []string { return []string{"XREADGROUP GROUP g c COUNT 2 STREAMS s >"} },
		func() []string { return []string{add(), "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS s >"} },
		func() []string { return []string{fmt.Sprintf("XACK s g %d-1", random.IntN(entries+1))} },
		func() []string { return []string{"MULTI", "INCR n", "LPOP l", "EXEC"} },
		func() []string { return []string{"MULTI", "GET n", "LLEN l", "EXEC"} },
		func() []string { return []string{"MULTI", "XLEN s", "EXEC"} },
		func() []string { return []string{"MULTI", incr + "n", "GET n", "EXEC"} },
		func() []string { return []string{"INCR l", "LPUSH n"} },
		func() []string { return []string{"PING"} },
	}
	for len(lines) < 40 {
		maker := makers[random.IntN(len(makers))]
		for range 1 + random.IntN(3) {
			lines = append(lines, maker()...)
		}
	}
	return lines
}

// TestPipelinesAreExact cuts a link at a random byte of each direction, and later lets its node run what it had not
// received. Replies and data must be those of the same pipeline on a direct connection.
func TestPipelinesAreExact(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	w := newWorld(t, config{})
	contents := []string{"GET n", "LRANGE l 0 -1", "XRANGE s - +", "XPENDING s g", "DEL n l s"}
	w.direct.want("SELECT 2", "+OK")
	c, _ := w.dial()
	c.want("SELECT 1", "+OK")
	rounds := 40
	if testenv.Campaign() {
		rounds = 2000
	}
	for round := range rounds {
		lines := randomPipeline(random)
		w.direct.send(append(lines, contents...)...)
		var want []string
		for range len(lines) + len(contents) {
			want = append(want, w.direct.reply())
		}
		p, commands := w.find(c), math.MaxInt
		if round%2 == 0 {
			commands = random.IntN(len(encode(lines...)))
		}
		p.limit(commands, random.IntN(100))
		c.send(append(lines, "PING sent")...)
		p.await(t, "sent")
		p.gate.fail()
		for i, line := range lines {
			if got := c.reply(); got != want[i] {
				t.Fatalf("round %d, command %d, %s: got %s, want %s\n%s", round, i, line, got, want[i], strings.Join(lines, "\n"))
			}
		}
		c.expect("$4|sent")
		p.wake()
		c.send(contents...)
		c.expect(want[len(lines):]...)
		p.gate.heal()
	}
}

// TestLostReplies: a write that has run keeps its reply, of whatever size and route.
func TestLostReplies(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	large := strings.Repeat("v", 5<<20)
	bulk := fmt.Sprintf("$%d|%s", len(large), large)
	for _, test := range []struct{ before, line, reply, check, after string }{
		{"SET a 1", "INCR a", ":2", "GET a", "$1|2"},
		{"RPUSH b x y", "BLMOVE b b2 LEFT LEFT 0", "$1|x", "LLEN b2", ":1"},
		{"RPUSH c " + large + " y", "LPOP c", bulk, "LLEN c", ":1"},
		{"SET d 1", "APPEND d " + large, fmt.Sprint(":", len(large)+1), "STRLEN d", fmt.Sprint(":", len(large)+1)},
		{"RPUSH e " + large + " y", "EVAL return_redis.call('lpop',KEYS[1]) 1 e", bulk, "LLEN e", ":1"},
		{"XGROUP CREATE f g 0 MKSTREAM", "XADD f 1-1 k " + large, "$3|1-1", "XLEN f", ":1"},
		{"XLEN f", "XREADGROUP GROUP g c STREAMS f >", "*1|*2|$1|f|*1|*2|$3|1-1|*2|$1|k|" + bulk, "XACK f g 1-1", ":1"},
	} {
		w.direct.do(test.before)
		c, p := w.dial()
		p.loseReplies()
		c.send(test.line, "PING last")
		p.await(t, "last")
		p.gate.fail()
		c.expect(test.reply, "$4|last")
		c.want(test.check, test.after)
		p.gate.heal()
	}
}

// TestUnknownOutcomes: what cannot be known is said, and is not done again.
func TestUnknownOutcomes(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	c, p := w.dial()
	p.loseReplies()
	c.send("PUBLISH channel message", "MULTI", "INCR n", "XLEN s", "EXEC", "INCR n", "PING last")
	p.await(t, "last")
	p.gate.fail()
	c.expect(unknown, "+OK", "+QUEUED", "+QUEUED", unknown, ":2", "$4|last")
	c.want("GET n", "$1|2")
}

// TestDoubtOfAServingNode: no other node does better, so the connector asks the same one, and only once.
func TestDoubtOfAServingNode(t *testing.T) {
	t.Parallel()
	var doubts atomic.Int32
	w := newWorld(t, config{doubts: &doubts})
	c, _ := w.dial()
	doubts.Store(1)
	c.want("INCR n", ":1")
	doubts.Store(2)
	c.want("INCR n", unknown)
	c.want("INCR n", ":3")
}

// TestBeforeFinalize: connections move, and no write is sent twice.
func TestBeforeFinalize(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{unfinalized: true})
	c, p := w.dial()
	c.want("SELECT 3", "+OK")
	watcher, _ := w.dial()
	watcher.want("WATCH n", "+OK")
	worker, _ := w.dial()
	worker.send("BRPOP celery 0")
	w.awaitBlocked(p.gate, 1)
	p.loseReplies()
	c.send("GET n", "INCR n", "MULTI", "INCR n", "EXEC", "GET n", "MULTI", "INCR n", "PING last")
	p.await(t, "+QUEUED\r\n+QUEUED\r\n")
	p.gate.fail()
	if got := c.reply(); !strings.HasPrefix(got, "-TRYAGAIN") {
		t.Errorf("a read before a write that may have run: %s", got)
	}
	c.expect(unknown, "+OK", "+QUEUED", unknown, "$1|2", "+OK", "+QUEUED", "+QUEUED")
	c.want("EXEC", "*2|:3|$4|last")
	if got := watcher.expectClose(); !strings.Contains(got, "WATCH") {
		t.Errorf("a client with a WATCH got %q", got)
	}
	w.awaitBlocked(p.gate, 0)
	w.direct.want("LPUSH celery job", ":1")
	worker.expect("*2|$6|celery|$3|job")
}

// TestFrozenNode: a silent node is left, and its waiting pop takes nothing afterwards.
func TestFrozenNode(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{connector: connector.Options{Silence: time.Second, Patience: time.Minute}})
	c, p := w.dial()
	c.send("BLPOP l 0", "INCR n")
	w.awaitBlocked(p.gate, 1)
	p.gate.silence()
	testenv.Eventually(t, "the pop to wait at two nodes", func() bool {
		return strings.Count(w.direct.do("CLIENT LIST"), "flags=b") == 2
	})
	w.direct.want("RPUSH l x y", ":2")
	c.expect("*2|$1|l|$1|x", ":1")
	w.awaitBlocked(p.gate, 0)
	c.want("LRANGE l 0 -1", "*1|$1|y")
}

// TestBlockedReadKeepsItsPosition: XREAD misses no entry that is added during a move.
func TestBlockedReadKeepsItsPosition(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	c, p := w.dial()
	w.direct.want("XADD s 1-1 f old", "$3|1-1")
	const note = len(">1\r\n$2\r\n\x01\x01\r\n")
	p.limit(math.MaxInt, note)
	c.send("XREAD BLOCK 0 STREAMS s $")
	w.awaitBlocked(p.gate, 1)
	w.direct.want("XADD s 2-1 f new", "$3|2-1")
	p.await(t, "new")
	p.gate.fail()
	c.expect("*1|*2|$1|s|*1|*2|$3|2-1|*2|$1|f|$3|new")
}

func TestWatchSurvives(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	for change, want := range map[string]string{"SET other 1": "*1|+OK", "SET k 1": "*-1", "SET missing 1": "*-1"} {
		w.direct.send("SET k 0", "DEL missing")
		w.direct.reply()
		w.direct.reply()
		c, p := w.dial()
		c.send("WATCH k missing", "SELECT 1", "MULTI", "SET result 1")
		c.expect("+OK", "+OK", "+OK", "+QUEUED")
		w.direct.want(change, "+OK")
		p.gate.fail()
		c.want("EXEC", want)
		c.want("GET k", "$-1")
		p.gate.heal()
	}
}

// TestRecordBelongsToItsUser: whoever learns a connection's token can neither read its results nor fence it.
func TestRecordBelongsToItsUser(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	w.direct.want("ACL SETUSER other on >secret ~* +@all", "+OK")
	owner, thief, heir := dial(t, w.addrs[0]), dial(t, w.addrs[1]), dial(t, w.addrs[2])
	owner.send("TERCET.LINK attach token 1 host", "TERCET.LINK next 1 1 0", "INCR n")
	owner.expect(":1")
	resume := []string{"TERCET.LINK attach token 2 host", "TERCET.LINK resume 1 0 2", "TERCET.LINK next 1 1 0", "INCR n"}
	thief.want("AUTH other secret", "+OK")
	thief.send(resume...)
	thief.expect(":1", ":2")
	owner.want("INCR n", ":3")
	heir.send(resume...)
	heir.expect(":1", ":1")
	owner.want("INCR n", unknown)
	owner.want(incr+"n", unknown)
	w.direct.want("GET n", "$1|3")
}

// TestRefusedReplayIsUnknown: the next node must not say of a write that has run that it was refused.
func TestRefusedReplayIsUnknown(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	w.direct.want("ACL SETUSER app on >secret ~* +@all", "+OK")
	c := dial(t, w.addr)
	c.want("AUTH app secret", "+OK")
	p := w.find(c)
	p.loseReplies()
	c.send("INCR n", "PING last")
	p.await(t, "last")
	w.direct.want("ACL SETUSER app -incr", "+OK")
	p.gate.fail()
	c.expect(unknown, "$4|last")
	c.want("INCR n", "-NOPERM User app has no permissions to run the 'incr' command")
}

// TestAbandonedPopIsTakenBackOnce: the first node pushes an element back when its link closes, before or after the move.
func TestAbandonedPopIsTakenBackOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t, config{})
	c := dial(t, w.addr)
	for range 10 {
		p := w.find(c)
		c.send("BLPOP l 0")
		w.awaitBlocked(p.gate, 1)
		w.direct.send("RPUSH l x y")
		p.gate.fail()
		w.direct.expect(":2")
		c.expect("*2|$1|l|$1|x")
		w.awaitBlocked(p.gate, 0)
		c.want("LPOP l 5", "*1|$1|y")
		p.gate.heal()
	}
}
