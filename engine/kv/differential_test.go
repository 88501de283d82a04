package kv

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/kv/kvtest"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// reference is a connection to a real server.
type reference struct {
	t     *testing.T
	conn  *resptest.Conn
	resp3 bool
}

// wire is a reply as it is sent: a type byte with a text, or with items.
type wire struct {
	kind  byte
	text  string
	items []wire
}

func (w wire) String() string {
	if w.text == "" && strings.IndexByte("*%~", w.kind) >= 0 {
		return fmt.Sprintf("%c%v", w.kind, w.items)
	}
	return fmt.Sprintf("%c%q", w.kind, w.text)
}

func (s *reference) send(args ...string) {
	if err := s.conn.Send(resptest.Encode(args...)); err != nil {
		s.t.Fatal(err)
	}
}

func (s *reference) read() wire {
	r, err := resptest.Read(s.conn.In)
	if err != nil {
		s.t.Fatal(err)
	}
	return wireOfReply(r)
}

func wireOfReply(r resptest.Reply) wire {
	w := wire{kind: r.Kind}
	if !r.IsAggregate() {
		w.text = r.Text
	}
	for _, item := range r.Items {
		w.items = append(w.items, wireOfReply(item))
	}
	return w
}

// do runs a command. One that could block is run in a transaction, where it behaves as Command.Run does.
func (s *reference) do(args ...string) wire {
	if cmd := lookupWord(args[0]); cmd == nil || cmd.Awaits == KindNone || !cmd.Accepts(len(args)) {
		s.send(args...)
		return s.read()
	}
	s.do("MULTI")
	s.send(args...)
	s.read()
	return s.do("EXEC").items[0]
}

// wireOf converts a reply as the comments on Type say.
func wireOf(v Value, resp3 bool) wire {
	kinds := "$:+-$**$***"
	if resp3 {
		kinds = "_:+-$*_,%~*"
	}
	w := wire{kind: kinds[v.Type], text: string(v.Bytes)}
	switch {
	case v.IsNull() && !resp3:
		w.text = "-1"
	case v.Type == TypeInt:
		w.text = fmt.Sprint(v.Int)
	case v.Type == TypePairs && resp3:
		for pair := range slices.Chunk(v.Items, 2) {
			w.items = append(w.items, wireOf(Array(pair), true))
		}
		return w
	}
	for _, item := range v.Items {
		w.items = append(w.items, wireOf(item, resp3))
	}
	return w
}

// canonical returns the text of a reply, sorted where the order is unspecified.
func canonical(args []string, w wire) string {
	group, cursor := kvtest.Unordered(args), ""
	if group == 0 || len(w.items) == 0 {
		return w.String()
	}
	if strings.HasSuffix(strings.ToLower(args[0]), "scan") {
		cursor, w = w.items[0].String(), w.items[1]
	} else if w.items[0].kind == '*' {
		group = 1
	}
	var groups []string
	for items := range slices.Chunk(w.items, group) {
		groups = append(groups, fmt.Sprint(items))
	}
	slices.Sort(groups)
	return fmt.Sprintf("%s%c%v", cursor, w.kind, groups)
}

func excuseScores(command string, ours, theirs *wire) {
	if kvtest.SameScore(command, ours.text, theirs.text) {
		theirs.text = ours.text
	}
	for i := range min(len(ours.items), len(theirs.items)) {
		excuseScores(command, &ours.items[i], &theirs.items[i])
	}
}

// same runs a command on both sides and reports whether the replies are equal.
func (s *reference) same(m *memory, args ...string) bool {
	a, b := wireOf(m.do(args...), s.resp3), s.do(args...)
	excuseScores(args[0], &a, &b)
	ours, theirs := canonical(args, a), canonical(args, b)
	if ours != theirs {
		at := 0
		for at < min(len(ours), len(theirs)) && ours[at] == theirs[at] {
			at++
		}
		at = max(0, at-80)
		s.t.Errorf("%.30q\ntercet: %.200s\nserver: %.200s", args[:min(len(args), 14)], ours[at:], theirs[at:])
	}
	return ours == theirs
}

func dialReference(t *testing.T, program string) *reference {
	return &reference{t: t, conn: resptest.Dial(t, redistest.StartProgram(t, program).Addr())}
}

// TestDifferential runs random sequences of commands here and on real servers, in RESP2 and RESP3, with small and large keys.
func TestDifferential(t *testing.T) {
	testenv.Integration(t)
	for _, program := range []string{"valkey-server", "redis-server"} {
		t.Run(program, func(t *testing.T) {
			s, seed, sequences := dialReference(t, program), testenv.Seed(t), uint64(24)
			if testenv.Campaign() {
				sequences = 2000
			}
			for i, failures := seed, 0; i < seed+sequences && failures < 20; i++ {
				g := kvtest.Generator{Rand: rand.New(rand.NewPCG(i, 0)), Large: i%8 < 2, Old: program == "redis-server"}
				s.resp3 = i%2 == 1
				s.do("HELLO", fmt.Sprint(2+i%2))
				s.do("FLUSHALL")
				m := newMemory(t)
				for n := range 600 {
					if !s.same(m, g.Command()...) {
						t.Logf("TERCET_SEED=%d, command %d", i, n)
						failures++
						break
					}
				}
			}
		})
	}
}

// TestNumbersAndErrorsMatchValkey compares what the random sequences seldom reach.
func TestNumbersAndErrorsMatchValkey(t *testing.T) {
	testenv.Integration(t)
	s, m := dialReference(t, "valkey-server"), newMemory(t)
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	numbers := strings.Split("0|-0|1e-7|1.5e-6|0.001234567891|1e15|1e17|1e18|5e18|1e19|123456789e12|1e21|1e22|1.7976931348623157e308|5e-324|1e-400|1e400|"+
		"0x10|0x1.8p1|0x|1e|.|+.5|5.|infinity|-INF|nan|| 1|1 |1_0|0b1|010|1/2|1e4932|1e4933|1e-4940|1e-5000|0e99999999999|1e99999999999", "|")
	for range 1000 {
		numbers = append(numbers, strconv.FormatFloat(r.NormFloat64()*math.Pow(10, float64(r.IntN(32)-16)), 'g', 1+r.IntN(14), 64))
	}
	for _, n := range numbers {
		for _, command := range [][]string{{"ZADD", "z", n, "m"}, {"ZSCORE", "z", "m"}, {"ZCOUNT", "z", n, "+inf"}, {"ZCOUNT", "z", "-inf", "(" + n},
			{"SET", "s", "0.1"}, {"INCRBYFLOAT", "s", n}, {"INCRBYFLOAT", "s", n}, {"LPUSH", "l", n}, {"SORT", "l"}, {"LPOP", "l"}} {
			s.same(m, command...)
		}
	}
	const least, most = "-9223372036854775808", "9223372036854775807"
	for command := range strings.SplitSeq(strings.NewReplacer("least", least, "most", most).Replace(
		"RPUSH l a b a;SADD set 3 1 2;HSET h f v;LREM l least a;LPOS l a RANK least;LPOS l a RANK 0;LRANGE l least most;LINDEX l least;DECRBY n least;"+
			"SRANDMEMBER set least;HRANDFIELD h least;HRANDFIELD h most WITHVALUES;HRANDFIELD h -3 WITHVALUES;HRANDFIELD h;HRANDFIELD h 1 x;ZRANDMEMBER z -2;"+
			"ZRANDMEMBER z;SPOP set 1 1;SRANDMEMBER set 1 1;BLPOP l 1e18;BLPOP l inf;BLPOP l -0.0001;SSCAN set x;SSCAN set -1;SSCAN set 7;SSCAN set 0 COUNT 0;"+
			"SSCAN set 0 COUNT x;SSCAN set 0 MATCH;SSCAN set 0 TYPE set;SSCAN nokey 0 x;SSCAN l 0 x;ZSCAN z 0;GETRANGE s least most;SET s v EX 5 EX 99999;"+
			"SET s v IFEQ v IFEQ v;SET s v PXAT 1 GET;GET s;SET s v;GETEX s EXAT 1;GET s;GETEX nokey EX 0;GETEX l EX 0;SETRANGE l 0 x;ZRANGE z 0 -1 REV REV;"+
			"ZRANGEBYSCORE z 0 1 REV;ZUNION 0 z;ZUNIONSTORE d 1 z WITHSCORES;ZDIFF 1 z WEIGHTS 1;ZINTER 1 l x;ZADD inf inf m;ZINCRBY inf -inf m;"+
			"ZUNION 2 inf inf WEIGHTS 1 -1 WITHSCORES;ZINTER 2 inf inf WEIGHTS 1 0 WITHSCORES;ZINTER 2 inf inf WEIGHTS 0 1 AGGREGATE MIN WITHSCORES;"+
			"HSET e a 1 b 2;HEXPIRE e most FIELDS 1 a;HPEXPIREAT e most FIELDS 1 a;HEXPIRETIME e FIELDS 1 a;HEXPIRE e 100 FIELDS 2 b b;HTTL e x 1 b;"+
			"HEXPIRE e 0 x FIELDS 1 a;HEXPIRE e 1 NX XX 1 a;HGETEX e EX 0 FIELDS 2 b b;HGETEX e EX FIELDS 1 a;HSETEX e EX 0 FIELDS 2 a 1 x 2;EXISTS e;"+
			"MSETEX most a b;MSETEX 1 a b PXAT 1;MSETEX 2 a 1 a 2 EX 100;MSETEX 1 a 3 KEEPTTL;TTL a;BITFIELD b GET u8 #536870912;BITFIELD b GET I8 0;"+
			"BITFIELD b OVERFLOW FAIL INCRBY u2 100 9;STRLEN b;BITCOUNT b least most BIT;BITPOS b 0 least most;BITOP NOT b nokey;EXISTS b;"+
			"LMPOP most l LEFT;LMPOP 1 l LEFT COUNT 1 COUNT 1;SORT h;SORT_RO l STORE d"), ";") {
		s.same(m, strings.Fields(command)...)
	}
}

// TestHyperLogLogMatchesValkey compares the bytes of sparse and dense values, and has each side continue those of the other.
func TestHyperLogLogMatchesValkey(t *testing.T) {
	testenv.Integration(t)
	s, m := dialReference(t, "valkey-server"), newMemory(t)
	for n, added := 0, 0; n < 200_000 && !t.Failed(); n = n*3 + 1 {
		words := []string{"PFADD", "h"}
		for ; added < n; added++ {
			words = append(words, strings.Repeat("x", added%20)+strconv.Itoa(added))
		}
		s.same(m, words...)
		s.same(m, "PFMERGE", "merged", "h")
		for _, key := range []string{"h", "merged"} {
			// Bytes 8 to 15 are the cached count, which Valkey's PFCOUNT updates.
			s.same(m, "GETRANGE", key, "0", "7")
			s.same(m, "GETRANGE", key, "15", "-1")
			s.same(m, "PFCOUNT", key)
		}
		m.do("SET", "copy", s.do("GET", "h").text)
		s.do("SET", "copy", show(m.do("GET", "h")))
		s.same(m, "PFCOUNT", "copy")
		s.same(m, "PFADD", "copy", "another")
		s.same(m, "PFCOUNT", "copy")
		s.do("PFADD", "h", "new"+strconv.Itoa(n)) // invalidates the cached count, unless no register changes
		m.do("SET", "h", s.do("GET", "h").text)
	}
	const header = "HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80"
	for _, value := range []string{"", "HYLL", header, header + "\x7f\xfe", header + "\x7f\xff\x00", header + "\x7f\xfe\x83", "HYLL\x00" + header[5:], "HYLL\x02" + header[5:]} {
		s.same(m, "SET", "bad", value)
		s.same(m, "PFCOUNT", "bad")
		s.same(m, "PFMERGE", "h", "bad")
	}
}

// TestLexRangesWithMixedScoresMatchValkey covers small sorted sets, and large ones whose members ascend with their scores.
func TestLexRangesWithMixedScoresMatchValkey(t *testing.T) {
	testenv.Integration(t)
	s, m := dialReference(t, "valkey-server"), newMemory(t)
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for round := 0; round < 200 && !t.Failed(); round++ {
		span, words := []int{9, 9, 9, 300}[round%4], []string{"ZADD", "z"}
		for i := range span {
			words = append(words, strconv.Itoa([]int{r.IntN(3), i / 2}[btoi(span > listpackMax)]), fmt.Sprintf("m%03d", i))
		}
		s.same(m, "DEL", "z")
		s.same(m, words...)
		edge := func() string {
			return []string{"-", "+", fmt.Sprintf("[m%03d", r.IntN(span)), fmt.Sprintf("(m%03d", r.IntN(span))}[min(r.IntN(8), 2+r.IntN(2))]
		}
		for range 5 {
			a, b, offset := edge(), edge(), strconv.Itoa(r.IntN(4))
			s.same(m, "ZRANGE", "z", a, b, "BYLEX")
			s.same(m, "ZRANGE", "z", a, b, "BYLEX", "LIMIT", offset, "3")
			s.same(m, "ZREVRANGEBYLEX", "z", a, b, "LIMIT", offset, "-1")
			s.same(m, "ZLEXCOUNT", "z", a, b)
		}
		s.same(m, "ZREMRANGEBYLEX", "z", edge(), edge())
		s.same(m, "ZRANGE", "z", "0", "-1")
	}
}
