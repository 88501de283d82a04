package compat

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/kvtest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/nodetest"
)

// dataStep is a command as it is sent, and the data commands whose replies it returns: itself, that of a script, or those of EXEC.
type dataStep struct {
	step
	inner []step
}

// dataGenerator mixes the commands of kvtest with those for keys of any type, transactions and scripts.
type dataGenerator struct {
	generator
	data kvtest.Generator
}

func (g *dataGenerator) key() string {
	return g.pick("str", "hash", "list", "set", "zset") + g.pick("1", "2")
}

func (g *dataGenerator) keyCommand() step {
	key := g.key()
	sibling := key[:len(key)-1] + g.pick("1", "2")
	return [...]step{
		{"TYPE", key}, {"EXISTS", key, g.key()}, {g.pick("DEL", "UNLINK"), key}, {g.pick("RENAME", "RENAMENX"), key, sibling}, {"COPY", key, sibling},
		{"COPY", key, sibling, "REPLACE"}, {"PEXPIREAT", key, g.pick("99999999999999", "99999999999999", "1")}, {"PERSIST", key}, {"TTL", key}, {"DBSIZE"},
	}[g.r.IntN(10)]
}

// streamCommand returns one of the stream commands that scripts can call.
func (g *dataGenerator) streamCommand() step {
	key, id := g.pick("stream1", "stream1", "stream2"), fmt.Sprint(1+g.r.IntN(4), "-", g.r.IntN(3))
	add := step{"XADD", key, g.pick(id, "4-*"), "f", id}
	return [...]step{
		add, add, add, {"XADD", key, "NOMKSTREAM", "MAXLEN", "3", "4-*", "f", "v"}, {"XLEN", key}, {"XDEL", key, id}, {"XTRIM", key, "MINID", id},
		{"XRANGE", key, id, "+"}, {"XREVRANGE", key, "+", "-", "COUNT", "2"}, {"XREAD", "STREAMS", key, id}, {"DEL", key},
	}[g.r.IntN(11)]
}

func (g *dataGenerator) command() dataStep {
	s := step(g.data.Command())
	if g.chance(12) {
		s = g.keyCommand()
	} else if g.chance(10) {
		s = g.streamCommand()
	}
	// Redis 7.0 words the errors of scripts differently.
	if g.data.Old || !g.chance(30) {
		return dataStep{s, []step{s}}
	}
	script := g.pick("", "redis.setresp(3) ") + "return redis.pcall(unpack(ARGV))"
	return dataStep{append(step{"EVAL", script, "0"}, s...), []step{s}}
}

// burst repeats a few commands on one key in a random order, singly or in runs, as an application's pipeline would.
func (g *dataGenerator) burst() (out []dataStep) {
	var few []step
	for key, n := g.key(), 2+g.r.IntN(3); len(few) < n; {
		if s := g.data.Command(); len(s) > 1 && s[1] == key && len(strings.Join(s, "")) < 100 {
			few = append(few, s)
		}
	}
	for n, longest := 10+g.r.IntN(70), []int{1, 5, 40}[g.r.IntN(3)]; len(out) < n; {
		s := few[g.r.IntN(len(few))]
		out = append(out, slices.Repeat([]dataStep{{s, []step{s}}}, 1+g.r.IntN(longest))...)
	}
	return out
}

// withExpiry shows what a command does to the expiry of its first argument.
func withExpiry(s dataStep) []dataStep {
	key := s.inner[0][min(1, len(s.inner[0])-1)]
	return []dataStep{{step: step{"PEXPIREAT", key, "99999999999999"}}, s, {step: step{"TTL", key}}}
}

func (g *dataGenerator) sequence(n int) (out []dataStep) {
	for len(out) < n {
		switch {
		case g.chance(1) && g.chance(50):
			out = append(out, dataStep{step: step{"SELECT", g.pick("0", "1")}})
		case g.chance(1):
			burst := g.burst()
			out, n = append(out, burst...), n+len(burst)
		case g.chance(10):
			out, n = append(out, withExpiry(g.command())...), n+2
		case g.chance(3):
			exec := dataStep{step: step{"EXEC"}}
			if g.chance(40) {
				out = append(out, dataStep{step: step{"WATCH", g.key()}}, dataStep{step: g.keyCommand()})
			}
			out = append(out, dataStep{step: step{"MULTI"}})
			for range 1 + g.r.IntN(5) {
				s := g.command()
				out, exec.inner = append(out, dataStep{step: s.step}), append(exec.inner, s.inner...)
			}
			out = append(out, exec)
		default:
			out = append(out, g.command())
		}
	}
	return out
}

// alignData removes from two replies what may differ: unspecified order, the last digits of a score, and the clock.
func alignData(s step, us, them *value) {
	var scores func(us, them *value)
	scores = func(us, them *value) {
		if kvtest.SameScore(s[0], us.text, them.text) {
			them.text = us.text
		}
		for i := range min(len(us.list), len(them.list)) {
			scores(&us.list[i], &them.list[i])
		}
	}
	scores(us, them)
	for _, v := range []*value{us, them} {
		group := kvtest.Unordered(s)
		if group == 0 || len(v.list) == 0 {
			continue
		}
		if strings.HasSuffix(strings.ToUpper(s[0]), "SCAN") {
			v = &v.list[1]
		} else if v.list[0].t == '*' {
			group = 1
		}
		groups := slices.Collect(slices.Chunk(v.list, group))
		slices.SortFunc(groups, func(a, b []value) int {
			return strings.Compare(a[0].text+fmt.Sprint(a[0].list), b[0].text+fmt.Sprint(b[0].list))
		})
		v.list = slices.Concat(groups...)
	}
}

// pausingAtPops is all that waits for the reply to each blocking pop. Valkey 9.1 sometimes never replies to a command with large
// arguments that arrives while its client is blocked.
func (p *peer) pausingAtPops(t testing.TB, steps []step) (replies []value) {
	from := 0
	for i, s := range steps {
		if cmd := kv.Lookup([]byte(strings.ToLower(s[0]))); i == len(steps)-1 || cmd != nil && cmd.Awaits != kv.KindNone {
			replies, from = append(replies, p.all(t, steps[from:i+1])...), i+1
		}
	}
	return replies
}

// compareData runs a sequence on both sides from an empty state, in pipelines of the given size, and describes the first difference.
func compareData(t *testing.T, ours, theirs *peer, steps []dataStep, pipeline int) string {
	steps = append([]dataStep{{step: step{"FLUSHALL"}}}, steps...)
	for part := range slices.Chunk(steps, pipeline) {
		var sent []step
		for _, s := range part {
			sent = append(sent, s.step)
		}
		us, them := ours.all(t, sent), theirs.pausingAtPops(t, sent)
		for i, s := range part {
			a, b := us[i:i+1], them[i:i+1]
			if s.step[0] == "EXEC" {
				a, b = us[i].list, them[i].list
			}
			if s.step[0] == "TTL" {
				s.inner = []step{s.step}
			}
			for k := range min(len(s.inner), len(a), len(b)) {
				alignData(s.inner[k], &a[k], &b[k])
				if s.inner[k][0] == "TTL" {
					a[k].mask()
					b[k].mask()
				}
			}
			if got, want := us[i].String(), them[i].String(); got != want {
				return fmt.Sprintf("%.400s with %.400s\ntercet: %.400s\nserver: %.400s", fmt.Sprintf("%.40q", s.step), fmt.Sprintf("%.40q", s.inner), got, want)
			}
		}
	}
	return ""
}

// TestDifferentialData compares strings, hashes, lists, sets, sorted sets and scripts through each of three nodes with real servers.
func TestDifferentialData(t *testing.T) {
	testenv.Integration(t)
	var addrs []string
	for _, node := range nodetest.Start(t, 3) {
		_, addr := start(t, Options{Backend: node, FlushAllowed: true})
		addrs = append(addrs, addr)
	}
	t.Setenv("LC_ALL", "C") // for SORT ALPHA
	seed := testenv.Seed(t)
	for program, sequences := range map[string]uint64{"valkey-server": 6, "redis-server": 2} {
		server := runRedis(t, program)
		if testenv.Campaign() {
			sequences *= 30
		} else if testing.Short() {
			sequences /= 2
		}
		for one := seed; one < seed+sequences; one++ {
			r := rand.New(rand.NewPCG(one, 0))
			g := dataGenerator{generator{r: r}, kvtest.Generator{Rand: r, Large: one%5 == 0, Old: program == "redis-server"}}
			steps, v3, difference := g.sequence(500), one%2 == 1, ""
			// A machine that stands still for seconds makes a node time out, which is no reply to compare.
			for try := 0; try == 0 || try < 20 && (strings.Contains(difference, render.ErrUnknownOutcome) || strings.Contains(difference, "CLUSTERDOWN")); try++ {
				difference = compareData(t, dialPeer(t, addrs[one%3], v3), dialPeer(t, server, v3), steps, []int{1, 7, 50}[one/2%3])
			}
			if difference != "" {
				t.Errorf("TERCET_SEED=%d, %s, RESP3 %v: %s", one, program, v3, difference)
			}
		}
	}
}
