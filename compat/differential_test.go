package compat

import (
	"bufio"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/nodetest"
)

// The differential test: the same random commands for Tercet and for a redis-server 7.0 or later, and the same replies byte for
// byte, but for what depends on the clock and for the differences listed in docs/valkey-differences.md, each of which stands as a
// mask or a rule below. Those that are 7.0's alone are passed over with it alone (peer.old). A sequence that differs is shrunk before it is shown.

// redisServer runs a redis-server until the test ends and returns its address.
func redisServer(t testing.TB) string { return redistest.Start(t).Addr() }

// runRedis runs the program at a path until the test ends and returns its address.
func runRedis(t testing.TB, path string) string { return redistest.StartProgram(t, path).Addr() }

// step is one command of a sequence.
type step []string

// generator makes commands that meet often: few keys, groups, consumers and IDs.
type generator struct {
	r     *rand.Rand
	n     int  // entries added with the ID *
	long  int  // entries added to longStream
	newer bool // what came after Redis 7.0 as well
}

func (g *generator) pick(list ...string) string { return list[g.r.IntN(len(list))] }

func (g *generator) chance(percent int) bool { return g.r.IntN(100) < percent }

func (g *generator) key() string {
	switch n := g.r.IntN(100); {
	case n < 60:
		return "s1"
	case n < 85:
		return "s2"
	case n < 92:
		return "s3"
	case n < 96:
		return "str"
	}
	return "nokey"
}

// autoStream is the one to which entries are added with the ID *. It is never removed, and so no ID comes twice.
const autoStream = "auto"

// stream is a key for the commands of streams.
func (g *generator) stream() string {
	if g.chance(8) {
		return autoStream
	}
	return g.key()
}

func (g *generator) group() string {
	if g.chance(5) {
		return "nogroup"
	}
	return g.pick("g1", "g1", "g2")
}

func (g *generator) consumer() string { return g.pick("c1", "c1", "c2", "c3") }

// id is an ID in the range where things happen, now and then something odd.
func (g *generator) id() string {
	switch n := g.r.IntN(100); {
	case n < 80:
		return fmt.Sprintf("%d-%d", g.r.IntN(14), g.r.IntN(3))
	case n < 90:
		return strconv.Itoa(g.r.IntN(16))
	case n < 92:
		return g.pick("0", "0-0")
	case n < 95:
		return "@" + strconv.Itoa(g.r.IntN(5)) // see resolve
	}
	return g.pick("-", "+", "$", ">", "abc", "1-1-1", "", "-1", " 5", "05-01", "+5-1", "18446744073709551615-18446744073709551615",
		"18446744073709551616-1", "18446744073709551615", "1-*", "*", "5-", "-5", "(3-1", "0x5", strings.Repeat("1", 130), "5- 1", "5--1")
}

// position is where a group begins. Ahead of the stream Tercet's groups keep from ACKED what they will pass over.
func (g *generator) position() string {
	if g.newer {
		return "0"
	}
	return g.id()
}

// bound is a bound of a range.
func (g *generator) bound() string {
	switch n := g.r.IntN(100); {
	case n < 30:
		return g.pick("-", "+")
	case n < 50:
		return "(" + g.id()
	}
	return g.id()
}

func (g *generator) number() string {
	if g.chance(85) {
		return strconv.Itoa(g.r.IntN(5))
	}
	return g.pick("-1", "100", "abc", "", "9223372036854775807", "9223372036854775808", "-9223372036854775808", "1.5", " 1", "01", "-0")
}

func (g *generator) idle() string {
	if g.chance(90) {
		return g.pick("0", "0", "-5", "100000000")
	}
	// No small numbers: what has been idle for 3 ms depends on the clock.
	return g.pick("abc", "", "9223372036854775807", "9223372036854775808", "1.5", " 1", "01", "-0")
}

func (g *generator) mixed(s string) string {
	if g.chance(10) {
		return strings.ToLower(s)
	}
	return s
}

func (g *generator) ids(n int) []string {
	var out []string
	for range 1 + g.r.IntN(n) {
		out = append(out, g.id())
	}
	return out
}

func (g *generator) trim() []string {
	var out []string
	what, how := g.pick("MAXLEN", "MINID"), g.pick("", "", "=", "", "", "~", "")
	out = append(out, g.mixed(what))
	if how != "" {
		out = append(out, how)
	}
	limit := 15
	switch {
	case how == "~":
		// It removes whole runs, which begin elsewhere in Redis once entries are gone: it has some to remove in longStream alone.
		out = append(out, map[string]string{"MAXLEN": g.pick("1000", "1000", "-1", "x"), "MINID": g.pick("0", "0-1", "x")}[what])
		limit = 60
	case what == "MAXLEN":
		out = append(out, g.number())
	default:
		out = append(out, g.id())
	}
	if g.chance(limit) {
		out = append(out, "LIMIT", g.number())
	}
	if g.chance(3) {
		out = append(out, g.trim()...)
	}
	return out
}

// block is the option of reads that wait. Nobody adds anything meanwhile.
func (g *generator) block() []string {
	if !g.chance(8) {
		return nil
	}
	return []string{"BLOCK", g.pick("1", "1", "2", "-1", "x", "", "1.5")}
}

// command makes one command.
func (g *generator) command() step {
	type maker struct {
		weight int
		make   func() step
	}
	makers := []maker{
		{30, func() step {
			s := step{"XADD", g.stream()}
			if g.chance(10) {
				s = append(s, "NOMKSTREAM")
			}
			if g.chance(15) {
				s = append(s, g.trim()...)
			}
			switch n := g.r.IntN(100); {
			case n < 90 && s[1] == autoStream:
				g.n++
				return append(s, "*", "n", strconv.Itoa(g.n))
			case n < 70:
				s = append(s, fmt.Sprintf("%d-*", g.r.IntN(14)))
			case n < 95:
				s = append(s, fmt.Sprintf("%d-%d", g.r.IntN(14), g.r.IntN(4)))
			default:
				s = append(s, g.pick("0-0", "0-*", "abc", "-", "5", "(1-1", "1-1-*", ""))
			}
			for range 1 + g.r.IntN(2) {
				s = append(s, g.pick("f", "g", ""), g.pick("v", "w\r\n", "", "\x00"))
			}
			if g.chance(3) {
				s = s[:len(s)-1]
			}
			return s
		}},
		{4, func() step { return step{"XLEN", g.stream()} }},
		{8, func() step {
			s := step{g.pick("XRANGE", "XREVRANGE"), g.stream(), g.bound(), g.bound()}
			if g.chance(30) {
				s = append(s, "COUNT", g.number())
			}
			return s
		}},
		{4, func() step { return append(step{"XDEL", g.stream()}, g.ids(3)...) }},
		{3, func() step { return append(step{"XTRIM", g.stream()}, g.trim()...) }},
		{1, func() step {
			// Redis 7.0 lets the ID fall below that of a deleted entry: this one never does. So it is above all others, also those that
			// a copy of autoStream has brought.
			const high = "99999999999999"
			s := step{"XSETID", g.key(), g.pick(high+"-0", high+"-0", high+"-0", high, "abc", "-", "$", "")}
			if g.chance(30) {
				s = append(s, "ENTRIESADDED", g.number())
			}
			if g.chance(30) {
				s = append(s, "MAXDELETEDID", g.id())
			}
			return s
		}},
		{8, func() step {
			s := step{"XREAD"}
			if g.chance(30) {
				s = append(s, "COUNT", g.number())
			}
			s = append(s, g.block()...)
			if g.chance(4) {
				s = append(s, strings.Fields(g.pick("GROUP g1 c1", "NOACK", "GROUP g1", "BOGUS"))...)
			}
			s = append(s, "STREAMS")
			n := 1 + g.r.IntN(2)
			for range n {
				s = append(s, g.stream())
			}
			for range n {
				id := g.id()
				if id == "+" && !g.newer {
					id = "0" // Redis 7.0 has no +
				}
				s = append(s, id)
			}
			return s
		}},
		{22, func() step {
			s := step{"XREADGROUP", "GROUP", g.group(), g.consumer()}
			if g.chance(2) {
				s = s[:1]
			}
			if g.chance(60) {
				s = append(s, "COUNT", g.number())
			}
			s = append(s, g.block()...)
			if g.chance(10) {
				s = append(s, "NOACK")
			}
			s = append(s, "STREAMS")
			n := 1
			if g.chance(15) {
				n = 2
			}
			for range n {
				s = append(s, g.stream())
			}
			for range n {
				if g.chance(70) {
					s = append(s, ">")
				} else {
					id := g.id()
					for id == "+" && !g.newer {
						id = g.id() // Redis 7.0 has no word for it
					}
					s = append(s, id)
				}
			}
			return s
		}},
		{10, func() step { return append(step{"XACK", g.stream(), g.group()}, g.ids(4)...) }},
		{8, func() step {
			s := append(step{"XCLAIM", g.stream(), g.group(), g.consumer(), g.idle()}, g.ids(3)...)
			// No great RETRYCOUNT: the next delivery makes it negative in Redis.
			for _, o := range [][]string{{"IDLE", g.idle()}, {"TIME", g.pick("0", "5", "99999999999999", "-5", "x")}, {"RETRYCOUNT", g.pick("0", "1", "7", "abc", "-1")}, {"FORCE"}, {"JUSTID"}, {"LASTID", g.id()}, {"BOGUS"}} {
				if g.chance(12) {
					s = append(s, o...)
				}
			}
			return s
		}},
		{6, func() step {
			s := step{"XAUTOCLAIM", g.stream(), g.group(), g.consumer(), g.idle(), g.bound()}
			if g.chance(40) {
				s = append(s, "COUNT", g.number())
			}
			if g.chance(20) {
				s = append(s, "JUSTID")
			}
			return s
		}},
		{5, func() step { return step{"XPENDING", g.stream(), g.group()} }},
		{6, func() step {
			s := step{"XPENDING", g.stream(), g.group()}
			if g.chance(30) {
				s = append(s, "IDLE", g.idle())
			}
			s = append(s, g.bound(), g.bound(), g.number())
			if g.chance(30) {
				s = append(s, g.pick("c1", "c2", "noconsumer"))
			}
			return s
		}},
		{7, func() step {
			s := step{"XGROUP", "CREATE", g.stream(), g.group(), g.pick("0", "0", "$", g.position())}
			if g.chance(50) {
				s = append(s, "MKSTREAM")
			}
			if g.chance(10) {
				s = append(s, "ENTRIESREAD", g.number())
			}
			return s
		}},
		{2, func() step {
			s := step{"XGROUP", "SETID", g.stream(), g.group(), g.pick("0", "$", g.position())}
			if g.chance(20) {
				s = append(s, "ENTRIESREAD", g.number())
			}
			return s
		}},
		{1, func() step { return step{"XGROUP", "DESTROY", g.stream(), g.group()} }},
		{2, func() step { return step{"XGROUP", "CREATECONSUMER", g.stream(), g.group(), g.consumer()} }},
		{2, func() step { return step{"XGROUP", "DELCONSUMER", g.stream(), g.group(), g.consumer()} }},
		{3, func() step { return step{"XINFO", "STREAM", g.stream()} }},
		{3, func() step {
			s := step{"XINFO", "STREAM", g.stream(), "FULL"}
			if g.chance(40) {
				s = append(s, "COUNT", g.number())
			}
			if g.chance(5) {
				s = append(s, "MORE")
			}
			return s
		}},
		{3, func() step { return step{"XINFO", "GROUPS", g.stream()} }},
		{3, func() step { return step{"XINFO", "CONSUMERS", g.stream(), g.group()} }},
		{1, func() step { return step{g.pick("XGROUP", "XINFO"), g.mixed("HELP")} }},
		{1, func() step { return step{g.pick("DEL", "UNLINK"), g.key(), g.key()} }},
		{2, func() step { return step{"EXISTS", g.key(), g.key()} }},
		{2, func() step { return step{"TYPE", g.key()} }},
		{1, func() step { return step{"RENAME", g.key(), g.key()} }},
		{1, func() step { return step{"RENAMENX", g.key(), g.key()} }},
		{3, func() step {
			s := step{"COPY", g.stream(), g.pick("s1", "s2", "s3", "str")}
			for _, o := range [][]string{{"REPLACE"}, {"DB", g.pick("0", "0", "0", "x")}} {
				if g.chance(50) {
					s = append(s, o...)
				}
			}
			if g.chance(2) {
				s = append(s, "BOGUS")
			}
			return s
		}},
		{2, func() step { return step{g.pick("TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"), g.key()} }},
		{1, func() step {
			s := step{g.pick("EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT"), g.key(), g.pick("1000000", "99999999999", "99999999999999", "-5", "0", "x", "9223372036854775807")}
			if g.chance(30) {
				s = append(s, strings.Fields(g.pick("NX", "XX", "GT", "LT", "XX LT", "LT XX", "XX GT", "NX LT", "GT LT", "BOGUS"))...)
			}
			return s
		}},
		{1, func() step { return step{"PERSIST", g.key()} }},
		{1, func() step { return step{"DBSIZE"} }},
		{1, func() step { return step{"KEYS", g.pick("*", "s*", "s[12]", "none")} }},
		{1, func() step { return step{"TOUCH", g.key(), g.key()} }},
		{2, func() step {
			s := step{"SET", g.pick("str", "str", "str", "s3"), g.pick("v", "", "w")}
			for _, o := range [][]string{{"NX"}, {"XX"}, {"GET"}, {"EX", g.pick("100000", "0", "-1", "x")}, {"PX", "100000000"}, {"KEEPTTL"}} {
				if g.chance(10) {
					s = append(s, o...)
				}
			}
			return s
		}},
		{2, func() step { return step{g.pick("GET", "GET", "GETDEL"), g.key()} }},
		{2, g.stringCommand},
		{1, func() step { return step{"OBJECT", "REFCOUNT", g.pick("s1", "nokey")} }},
		{1, func() step {
			return step{g.pick("XADD", "XREAD", "XACK", "XGROUP", "XINFO", "XPENDING", "NOSUCH", "DEL"), g.pick("s1", "CREATE", "")}
		}},
		{1, func() step { return step{"ECHO", g.pick("hi", "", "\r\n")} }},
	}
	if g.newer {
		makers = append(makers, maker{40, g.newerCommand})
	}
	total := 0
	for _, m := range makers {
		total += m.weight
	}
	n := g.r.IntN(total)
	for _, m := range makers {
		n -= m.weight
		if n < 0 {
			return m.make()
		}
	}
	panic("unreachable")
}

// longStream loses entries by ~ alone, so that its runs of a hundred begin where those of Redis do.
const longStream = "long"

// trimRuns adds some runs to longStream and trims it by ~, which removes whole ones.
func (g *generator) trimRuns() []step {
	var out []step
	add := func(trim ...string) {
		g.long++
		out = append(out, slices.Concat(step{"XADD", longStream}, trim, []string{fmt.Sprint(g.long, "-1"), "n", "x"}))
	}
	for range 100 + g.r.IntN(200) {
		add()
	}
	for range 1 + g.r.IntN(4) {
		trim := []string{"MAXLEN", "~", strconv.Itoa(g.r.IntN(400))}
		if g.chance(50) {
			trim = []string{"MINID", "~", strconv.Itoa(max(g.long+1-g.r.IntN(400), 0))} // or all of it
		}
		if g.chance(30) {
			trim = append(trim, "LIMIT", strconv.Itoa(g.r.IntN(300)))
		}
		if g.chance(50) {
			out = append(out, append(step{"XTRIM", longStream}, trim...))
		} else {
			add(trim...)
		}
		out = append(out, step{"XLEN", longStream}, step{"XRANGE", longStream, "-", "+", "COUNT", "1"}, step{"XINFO", "STREAM", longStream})
	}
	return out
}

// mergeable returns adjacent commands that a pipeline may merge into one. Now and then one argument
// changes, which must end the merged run.
func (g *generator) mergeable() (out []step) {
	choices := [][]string{
		{"XADD", autoStream, "|NOMKSTREAM", "|MAXLEN 1|MAXLEN 3|MAXLEN 20|MINID 0|MINID @0", "*", "f|g", "v|w"},
		{"XADD", autoStream, "MAXLEN", "0|1|2|5|20", "*", "f", "v|w"},
		{"XACK", "s1|s2", "g1|g2", "1-0|5-0|9-0|11-0|12-0|13-0|13-1"},
		{"SET", "str|s3", "v|w", "|NX|GET|KEEPTTL|EX 100000"},
	}[g.r.IntN(4)]
	words := make([]string, len(choices))
	for n := range 2 + g.r.IntN(10) {
		for i := range words {
			if n == 0 || g.chance(30) {
				words[i] = g.pick(strings.Split(choices[i], "|")...)
			}
		}
		out = append(out, strings.Fields(strings.Join(words, " ")))
	}
	return append(out, step{"XINFO", "STREAM", words[1], "FULL"}, step{"GET", words[1]}, step{"TTL", words[1]})
}

// sequence makes n commands, some of them in transactions, behind those of trimRuns now and then.
func (g *generator) sequence(n int) []step {
	var out []step
	if g.chance(30) {
		out = g.trimRuns()
		n += len(out)
	}
	for len(out) < n {
		if g.chance(3) {
			out = append(out, g.mergeable()...)
		}
		if g.newer || !g.chance(3) {
			out = append(out, g.command())
			continue
		}
		if g.chance(30) {
			out = append(out, step{"WATCH", g.key()})
		}
		out = append(out, step{"MULTI"})
		for range 1 + g.r.IntN(4) {
			out = append(out, g.command())
		}
		out = append(out, step{g.pick("EXEC", "EXEC", "EXEC", "DISCARD")})
	}
	return out
}

// value is a reply as a tree.
type value struct {
	t    byte
	text string
	list []value
}

func readValue(in *bufio.Reader) (value, error) {
	r, err := resptest.Read(in)
	return valueOfReply(r), err
}

func valueOfReply(r resptest.Reply) value {
	v := value{t: r.Kind, text: r.Text}
	for _, item := range r.Items {
		v.list = append(v.list, valueOfReply(item))
	}
	return v
}

func (v value) String() string {
	switch v.t {
	case '*', '~', '>', '%':
		if v.list == nil {
			return string(v.t) + v.text
		}
		parts := make([]string, len(v.list))
		for i, e := range v.list {
			parts[i] = e.String()
		}
		return string(v.t) + "[" + strings.Join(parts, " ") + "]"
	}
	return fmt.Sprintf("%c%q", v.t, v.text)
}

// field finds a member of a map, or of the array that stands for one in RESP2.
func (v *value) field(name string) *value {
	for i := 0; i+1 < len(v.list); i += 2 {
		if v.list[i].text == name {
			return &v.list[i+1]
		}
	}
	return nil
}

// without removes a member of a map that Redis 7.0 does not have.
func (v *value) without(name string) {
	for i := 0; i+1 < len(v.list); i += 2 {
		if v.list[i].text == name {
			v.list = slices.Delete(v.list, i, i+2)
			n := len(v.list)
			if v.t == '%' {
				n /= 2
			}
			v.text = strconv.Itoa(n)
			return
		}
	}
}

func (v *value) mask() {
	if v != nil && v.t == ':' && v.text != "-1" && v.text != "-2" {
		v.text = "T"
	}
}

// normalize removes from a reply what depends on the clock, and what is listed as a difference. old: one side is Redis 7.0.
func normalize(s step, v *value, lagKnown, old bool) {
	if len(s) == 0 {
		return
	}
	name := strings.ToUpper(s[0])
	sub := ""
	if len(s) > 1 {
		sub = strings.ToUpper(s[1])
	}
	later := func(v *value, name string) {
		if old {
			v.without(name)
		}
		v.field(name).mask()
	}
	groups := func(list *value) {
		if list == nil {
			return
		}
		for i := range list.list {
			g := &list.list[i]
			if !lagKnown {
				// Lag and entries-read after deletions are those of later releases.
				g.without("lag") // a script's map omits a null
				g.without("entries-read")
			}
			if p := g.field("pending"); p != nil {
				for k := range p.list {
					if len(p.list[k].list) == 4 {
						p.list[k].list[2].mask()
					}
				}
			}
			if cs := g.field("consumers"); cs != nil {
				for k := range cs.list {
					c := &cs.list[k]
					c.field("seen-time").mask()
					later(c, "active-time")
					if p := c.field("pending"); p != nil {
						for m := range p.list {
							p.list[m].list[1].mask()
						}
					}
				}
			}
		}
	}
	switch {
	case sub == "HELP" && len(v.list) > 0:
		v.list = v.list[:len(v.list)-1] // the line about HELP itself is worded anew in Valkey
	case v.t == '-' && (name == "XREAD" || name == "XREADGROUP") && strings.Contains(v.text, "Unbalanced"):
		*v = value{t: '-', text: "Unbalanced"} // worded anew in Valkey 8
	case old && v.t == '-' && name == "XADD" && (strings.Contains(v.text, "Elements are too large") || strings.Contains(v.text, "equal or smaller")):
		*v = value{t: '-', text: "full"} // 7.0 gives the wrong one of the two when ms-* overflows
	case name == "XPENDING" && len(s) > 3:
		for i := range v.list {
			if len(v.list[i].list) == 4 {
				v.list[i].list[2].mask()
			}
		}
	case name == "XINFO" && sub == "STREAM":
		for _, f := range []string{"radix-tree-keys", "radix-tree-nodes"} {
			if e := v.field(f); e != nil {
				*e = value{t: '?'}
			}
		}
		if g := v.field("groups"); g != nil && g.t != ':' {
			groups(g)
		}
	case name == "XINFO" && sub == "GROUPS":
		groups(v)
	case name == "XINFO" && sub == "CONSUMERS":
		for i := range v.list {
			v.list[i].field("idle").mask()
			later(&v.list[i], "inactive")
		}
	case name == "TTL" || name == "PTTL" || name == "EXPIRETIME" || name == "PEXPIRETIME":
		v.mask()
	case name == "KEYS":
		slices.SortFunc(v.list, func(a, b value) int { return strings.Compare(a.text, b.text) })
	}
}

// peer is one side of the comparison.
type peer struct {
	nc    net.Conn
	r     *bufio.Reader
	isV3  bool
	newer bool // it is a server as new as Redis 8.8
	old   bool // it is Redis 7.0
	// script, unless it is empty, runs each stream command, which it gets as its arguments.
	script string
}

func dialPeer(t testing.TB, addr string, v3 bool) *peer {
	t.Helper()
	nc, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nc.Close() })
	p := &peer{nc: nc, r: bufio.NewReaderSize(nc, 64<<10), isV3: v3}
	if v3 {
		p.all(t, []step{{"HELLO", "3"}})
	}
	return p
}

// all sends steps as one pipeline and reads the replies.
func (p *peer) all(t testing.TB, steps []step) []value {
	t.Helper()
	p.nc.SetDeadline(time.Now().Add(2 * time.Minute))
	var b []byte
	for _, s := range steps {
		if p.script != "" && s[0][0] == 'X' {
			s = append(step{"EVAL", p.script, "0"}, s...)
		}
		b = append(b, encodeCommand(s...)...)
	}
	if _, err := p.nc.Write(b); err != nil {
		t.Fatal(err)
	}
	out := make([]value, len(steps))
	for i := range steps {
		v, err := readValue(p.r)
		if err != nil {
			t.Fatalf("reply to %q: %v", steps[i], err)
		}
		if p.script != "" {
			v.sortMaps()
		}
		out[i] = v
	}
	return out
}

// touched are the keys whose lag Redis 7.0 does not know rightly any more.
func touches(s step) []string {
	switch strings.ToUpper(s[0]) {
	case "XDEL", "XTRIM", "XSETID":
		return s[1:2]
	case "XADD":
		if slices.ContainsFunc(s, func(w string) bool { return strings.EqualFold(w, "maxlen") || strings.EqualFold(w, "minid") }) {
			return s[1:2]
		}
	case "XGROUP":
		// An invented number of entries read gives Redis 7.0 a lag below zero.
		if len(s) > 3 && slices.ContainsFunc(s, func(w string) bool { return strings.EqualFold(w, "entriesread") }) {
			return s[2:3]
		}
	case "RENAME", "RENAMENX", "COPY":
		if len(s) > 2 {
			return s[1:3]
		}
	}
	return nil
}

// removes reports whether a command touches a stream by taking entries out of it. Servers after 7.0 know the lag still.
func removes(s step) bool {
	name := strings.ToUpper(s[0])
	return name == "XDEL" || name == "XTRIM" || name == "XADD"
}

// showsLag reports whether a command may describe groups. compare reads the stream right behind it.
func showsLag(s step) bool {
	return len(s) > 2 && s[0] == "XINFO" && (s[1] == "GROUPS" || s[1] == "STREAM" && len(s) > 3)
}

// expectLags corrects Valkey's lags, which include the unread entries that have left the head of the stream.
// A group that is before all entries lags by their number.
func expectLags(cmds []sent, us, them []value) {
	var correct func(us, them *value, entries []value)
	correct = func(us, them *value, entries []value) {
		last, lag, ours := them.field("last-delivered-id"), them.field("lag"), us.field("lag")
		right := value{t: ':', text: strconv.Itoa(len(entries))}
		switch {
		case last == nil:
			for i := range min(len(us.list), len(them.list)) {
				correct(&us.list[i], &them.list[i], entries)
			}
		case len(entries) > 0 && !idBefore(last.text, entries[0].list[0].text):
		case lag != nil && lag.t == ':':
			*lag = right
		case ours != nil && ours.text == right.text: // Valkey does not know it, and a script's map omits the null
			us.without("lag")
			them.without("lag")
		}
	}
	for i := range min(len(cmds), len(us), len(them)) - 1 {
		if showsLag(cmds[i].step) {
			correct(&us[i], &them[i], them[i+1].list)
		}
	}
}

func idBefore(a, b string) bool {
	var x, y [2]uint64
	_, _ = fmt.Sscanf(a+" "+b, "%d-%d %d-%d", &x[0], &x[1], &y[0], &y[1])
	return slices.Compare(x[:], y[:]) < 0
}

// consumersOf asks for the consumers that a command names, behind it.
func consumersOf(s step) (behind []step) {
	add := func(key, group, consumer string) {
		behind = append(behind, step{"XGROUP", "CREATECONSUMER", key, group, consumer})
	}
	switch strings.ToUpper(s[0]) {
	case "XCLAIM", "XAUTOCLAIM":
		if len(s) > 5 {
			add(s[1], s[2], s[3])
		}
	case "XREADGROUP":
		if at := slices.Index(s, "STREAMS"); at > 0 && len(s) > 4 {
			keys := s[at+1 : at+1+(len(s)-at-1)/2]
			for _, k := range keys {
				add(k, s[2], s[3])
			}
		}
	}
	return behind
}

// sent is a command as it was sent.
type sent struct {
	step
	at     int  // its index in the sequence
	behind bool // it is one that compare has put behind that command
}

// expectConsumers sets what is expected of the commands that consumersOf has put in: Valkey has made the consumer by then if
// the command was no error, Redis 7.0 only if it gave it something.
func expectConsumers(cmds []sent, us, them []value) {
	failed := false
	for i := range min(len(cmds), len(us), len(them)) {
		switch {
		case !cmds[i].behind:
			failed = us[i].t == '-'
		case !failed && them[i].t == ':':
			them[i].text = "0"
		}
	}
}

// autoIDs are the IDs that one side gave to what was added with *.
type autoIDs []string

// resolve puts IDs in the place of words: @0 is the last one that * gave before this pipeline, @1 the one before it.
func (ids autoIDs) resolve(s step) step {
	s = slices.Clone(s)
	for i, w := range s {
		if before, n, ok := strings.Cut(w, "@"); ok {
			back, _ := strconv.Atoi(n)
			id := "7-0"
			if back < len(ids) {
				id = ids[len(ids)-1-back]
			}
			s[i] = before + id
		}
	}
	return s
}

// note keeps the ID that a command was answered.
func (ids *autoIDs) note(s step, v *value) {
	if len(s) > 1 && s[0] == "XADD" && s[1] == autoStream && slices.Contains(s, "*") && v.t == '$' && v.text != "-1" {
		*ids = append(*ids, v.text)
	}
}

// name gives the IDs in a reply names that are the same on both sides.
func (ids autoIDs) name(v *value) {
	if v.t == '$' && len(v.text) > 10 {
		if i := slices.Index(ids, v.text); i >= 0 {
			v.text = fmt.Sprint("auto ", i)
		}
	}
	for i := range v.list {
		ids.name(&v.list[i])
	}
}

// balanced reports whether transactions begin and end in turn, as they do before a sequence is shrunk.
func balanced(steps []step) bool {
	open := false
	for _, s := range steps {
		switch s[0] {
		case "MULTI":
			if open {
				return false
			}
			open = true
		case "EXEC", "DISCARD":
			if !open {
				return false
			}
			open = false
		case "WATCH":
			if open {
				return false
			}
		}
	}
	return true
}

// compare runs a sequence on both sides from an empty state, in pipelines of the given size, and returns the index of the
// first command whose replies differ, -1 for none.
func compare(t testing.TB, ours, theirs *peer, steps []step, pipeline int) (at int, us, them string) {
	t.Helper()
	reset := []step{{"RESET"}, {"FLUSHALL"}}
	if ours.isV3 {
		reset = []step{{"RESET"}, {"HELLO", "3"}, {"FLUSHALL"}}
	}
	ours.all(t, reset)
	theirs.all(t, reset)
	unsure := map[string]bool{}
	var queued []sent
	inMulti := false
	var ourIDs, theirIDs autoIDs
	for from := 0; from < len(steps); from += pipeline {
		var part []sent
		for i, s := range steps[from:min(from+pipeline, len(steps))] {
			part = append(part, sent{s, from + i, false})
			if showsLag(s) {
				part = append(part, sent{step{"XRANGE", s[2], "-", "+"}, from + i, true})
			}
			for _, behind := range consumersOf(s) {
				part = append(part, sent{behind, from + i, true})
			}
		}
		forUs, forThem := make([]step, len(part)), make([]step, len(part))
		for i, s := range part {
			forUs[i], forThem[i] = ourIDs.resolve(s.step), theirIDs.resolve(s.step)
		}
		a, b := ours.all(t, forUs), theirs.all(t, forThem)
		if theirs.old {
			expectConsumers(part, a, b)
		} else if !theirs.newer {
			expectLags(part, a, b)
		}
		for i, s := range part {
			for _, k := range touches(s.step) {
				if theirs.old || !removes(s.step) {
					unsure[k] = true
				}
			}
			known := true
			for k := range unsure {
				known = known && !slices.Contains(s.step, k)
			}
			switch strings.ToUpper(s.step[0]) {
			case "MULTI":
				inMulti, queued = true, nil
			case "EXEC":
				if theirs.old {
					expectConsumers(queued, a[i].list, b[i].list)
				} else if !theirs.newer {
					expectLags(queued, a[i].list, b[i].list)
				}
				for _, side := range []struct {
					ids  *autoIDs
					list []value
				}{{&ourIDs, a[i].list}, {&theirIDs, b[i].list}} {
					for k := range min(len(side.list), len(queued)) {
						side.ids.note(queued[k].step, &side.list[k])
						normalize(queued[k].step, &side.list[k], len(unsure) == 0, theirs.old)
					}
				}
				inMulti = false
			case "DISCARD":
				inMulti = false
			default:
				if inMulti && a[i].text == "QUEUED" {
					queued = append(queued, s)
				}
				if theirs.newer {
					excuseNewer(s.step, &a[i], &b[i])
				}
				ourIDs.note(s.step, &a[i])
				theirIDs.note(s.step, &b[i])
				normalize(s.step, &a[i], known, theirs.old)
				normalize(s.step, &b[i], known, theirs.old)
			}
			ourIDs.name(&a[i])
			theirIDs.name(&b[i])
			if us, them := a[i].String(), b[i].String(); us != them {
				if s.behind {
					us = fmt.Sprintf("%s to %q behind it", us, s.step)
				}
				return s.at, us, them
			}
		}
	}
	return -1, "", ""
}

// shrink removes commands while the sequence still differs.
func shrink(t testing.TB, ours, theirs *peer, steps []step) []step {
	for size := len(steps) / 2; size > 0; {
		removed := false
		for from := 0; from+size <= len(steps); {
			less := slices.Concat(steps[:from], steps[from+size:])
			if balanced(less) {
				at, _, _ := compare(t, ours, theirs, less, 1000)
				if at < 0 {
					from += size
					continue
				}
				steps, removed = less[:at+1], true
			} else {
				from += size
			}
		}
		if !removed || size > len(steps) {
			size /= 2
		}
	}
	return steps
}

// campaign reports whether the full counts are asked for.
func campaign() bool {
	return os.Getenv("TERCET_CAMPAIGN") != "" || os.Getenv("TERCET_TEST_ALL") == "1"
}

// TestDifferential runs random sequences on three nodes and on a server, and fails with a small one whose replies differ; a campaign has
// more than 100 000 commands of streams. With a newer server they have what came after Redis 7.0, too.
func TestDifferential(t *testing.T) {
	testenv.Integration(t)
	path := os.Getenv(newerRedis)
	newer := path != ""
	var redis string
	if newer {
		redis = runRedis(t, path)
	} else {
		redis = redisServer(t)
	}
	sequences, length := 6, 250
	if campaign() {
		sequences, length = 350, 400
	} else if testing.Short() {
		sequences = 3 // one per pipeline depth
	}
	seed := testenv.Seed(t)
	if os.Getenv("TERCET_SEED") == strconv.FormatUint(seed, 10) {
		sequences = 1 // a failure names the seed of its sequence
	}
	var addrs []string
	for _, node := range nodetest.Start(t, 3) {
		_, addr := start(t, Options{Backend: node, FlushAllowed: true})
		addrs = append(addrs, addr)
	}
	commands, ofStreams := 0, 0
	for i := range sequences {
		one := seed + uint64(i)
		v3 := one%2 == 1
		g := &generator{r: rand.New(rand.NewPCG(one, 0)), newer: newer}
		steps := g.sequence(length)
		ours, theirs := dialPeer(t, addrs[one/3%3], v3), dialPeer(t, redis, v3)
		theirs.newer = newer
		theirs.old = strings.Contains(theirs.all(t, []step{{"INFO", "server"}})[0].text, "redis_version:7.0.")
		pipeline := []int{1, 7, 50}[one%3]
		at, us, them := compare(t, ours, theirs, steps, pipeline)
		// A machine that stands still for seconds makes the node say so: that is no answer to a command.
		for range 20 {
			if !strings.Contains(us, render.ErrUnknownOutcome) && !strings.Contains(us, "CLUSTERDOWN") {
				break
			}
			at, us, them = compare(t, ours, theirs, steps, pipeline)
		}
		commands += len(steps)
		for _, s := range steps {
			if s[0][0] == 'X' {
				ofStreams++
			}
		}
		if at < 0 {
			continue
		}
		small := shrink(t, ours, theirs, steps[:at+1])
		_, us2, them2 := compare(t, ours, theirs, small, 1)
		if us2 != "" {
			us, them = us2, them2
		}
		var b strings.Builder
		for _, s := range small {
			fmt.Fprintf(&b, "  %q\n", []string(s))
		}
		t.Fatalf("TERCET_SEED=%d, RESP3 %v: after %d commands the replies differ\ntercet: %s\nredis:  %s\n%s", one, v3, at+1, us, them, b.String())
	}
	t.Logf("%d commands, %d of them of streams, seeds from %d", commands, ofStreams, seed)
}
