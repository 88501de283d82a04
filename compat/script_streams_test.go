package compat

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/lua/scripting"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

func TestEveryStreamCommandRunsInScripts(t *testing.T) {
	for _, spec := range command.Specs() {
		for _, s := range append([]*command.Spec{spec}, spec.Subcommands...) {
			if s.Group == "stream" && len(s.Subcommands) == 0 && !scripting.CanCall(s) {
				t.Errorf("%s cannot be called from a script", s.Name)
			}
		}
	}
}

func TestGroupCommandsInScripts(t *testing.T) {
	t.Parallel()
	s, addr := nodeServer(t)
	c, other := dial(t, addr), dial(t, addr)
	const first = "*2|$3|1-1|*2|$1|f|$1|v"
	c.checkInScripts([][2]string{
		{"XPENDING s g", "-NOGROUP…"},
		{"XGROUP CREATE s g $ MKSTREAM", "+OK"},
		{"XGROUP CREATE s g $", "-BUSYGROUP…"},
		{"XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "$-1"},
		{"XREADGROUP GROUP g c STREAMS none s > $", "-NOGROUP…"},
		{"XADD s 1-1 f v", "$3|1-1"},
		{"TERCET SETGROUP s g MAXDELIVERIES 2 PARK yes", "+OK"},
		{"XREADGROUP GROUP g c STREAMS s >", "*1|*2|$1|s|*1|" + first},
		{"XAUTOCLAIM s g d 0 0", "*3|$3|0-0|*1|" + first + "|*0"},
		{"XNACK s g FAIL IDS 1 1-1", ":1"},
		{"TERCET PARKED s g", "*2|…"},
		{"TERCET REDRIVE s g *", ":1"},
		{"XACKDEL s g ACKED IDS 1 1-1", "*1|:1"},
		{"XINFO STREAM s", "*20|$6|length|:0|…"},
		{"XADD s DELAY 5 * f v", "-ERR XADD with DELAY is not allowed from scripts…"},
	})
	c.check([][2]string{{"EVAL_RO return(redis.call('xack','s','g','1-1')) 0", "-ERR Write commands are not allowed from read-only scripts…"}})

	t.Log("an idempotent XADD has one ID inside and outside scripts")
	id := c.do("EVAL", callArgs, "0", "XADD", "once", "IDMP", "p", "1", "*", "f", "v")
	c.want("XADD once IDMP p 1 * f v", id)
	c.checkInScripts([][2]string{{"XADD once IDMP p 1 * f v", id}, {"XLEN once", ":1"}})

	t.Log("a script reads what it has added and trimmed")
	c.wantScript(`for i = 2, 5 do redis.call('xadd', 's', 'maxlen', 2, i .. '-0', 'n', i) end
		return redis.call('xreadgroup', 'group', 'g', 'c', 'count', 1, 'streams', 's', '>')[1][2]`, "*1|*2|$3|4-0|*2|$1|n|$1|4")

	t.Log("a limit discards the acknowledgement")
	c.wantScript("redis.call('xack','s','g','4-0') return string.rep('v', 2^30)", "-ERR script exceeded its limit…")
	c.check([][2]string{{"XPENDING s g", "*4|:1|$3|4-0|…"}})

	t.Log("a script wakes a blocked consumer")
	c.want("XGROUP CREATE s late $", "+OK")
	other.blockOn(s, 1, "XREADGROUP GROUP late c BLOCK 0 STREAMS s >")
	c.wantScript(callArgs, "+OK", "XGROUP", "SETID", "s", "late", "4-0")
	if got := other.reply(); got != "*1|*2|$1|s|*1|*2|$3|5-0|*2|$1|n|$1|5" {
		t.Errorf("the blocked consumer got %s", got)
	}
}

// Scripts acknowledge and publish beside Valkey and HTTP consumers of the same group, through a change of leader. Each message is
// finished exactly once, and every kind of client makes progress.
func TestAcknowledgeAndPublishThroughFailover(t *testing.T) {
	t.Parallel()
	nodes := nodetest.Start(t, 3)
	leader := -1
	waitFor(t, "a leader", func() bool {
		leader = slices.IndexFunc(nodes, func(n *raft.Node) bool { _, leads := n.Leading(); return leads })
		return leader >= 0
	})
	start(t, Options{Backend: nodes[leader]})
	var addrs []string
	for i := range 2 {
		_, addr := start(t, Options{Backend: nodes[(leader+1+i)%3]})
		addrs = append(addrs, addr)
	}
	ask := queueServer(t, nodes[(leader+1)%3])
	dial(t, addrs[0]).want("XGROUP CREATE in g 0 MKSTREAM", "+OK")

	const (
		finish = `local function finish(entries)
			local n = 0
			for _, e in ipairs(entries) do
				if redis.call('xack', 'in', 'g', e[1]) == 1 then
					redis.call('xadd', 'out', '*', 'n', e[2][2])
					n = n + 1
				end
			end
			return n
		end `
		read = finish + `local got = redis.call('xreadgroup', 'group', 'g', 'script', 'count', 1, 'streams', 'in', '>')
			for i = 1, ARGV[1] do redis.call('xpending', 'in', 'g') end
			return got and finish(got[1][2]) or 0`
		steal = finish + "return finish(redis.call('xautoclaim', 'in', 'g', 'thief', 0, 0, 'count', 1000)[2])"
		ack   = finish + "return finish({{ARGV[1], {'n', ARGV[2]}}})"
	)
	var (
		mu       sync.Mutex
		overHTTP = map[string]int{}
		added    sync.Map
		next     atomic.Int64
		entry    = regexp.MustCompile(`\|(\d+-\d+)\|\*2\|\$1\|n\|\$\d+\|(\d+)`)
	)
	eval := func(c *client, source string, args ...string) bool {
		got := c.do(append([]string{"EVAL", source, "0"}, args...)...)
		if got[0] == '-' && !strings.HasPrefix(got, "-TRYAGAIN") {
			t.Errorf("a script failed: %s", got)
		}
		return got[0] == ':' && got != ":0"
	}
	clients := map[string]func(c *client) (progress bool){
		"the producer": func(c *client) bool {
			for range 5 {
				if n := fmt.Sprint(next.Add(1)); c.do("XADD", "in", "*", "n", n)[0] == '$' {
					added.Store(n, true)
				}
			}
			return true
		},
		"the reading script": func(c *client) bool { return eval(c, read, "0") },
		"the slow script":    func(c *client) bool { return eval(c, read, "500") },
		"the claiming script": func(c *client) bool {
			c.do(strings.Fields("XREADGROUP GROUP g idle COUNT 1 STREAMS in >")...)
			return eval(c, steal)
		},
		"the acknowledging script": func(c *client) bool {
			m := entry.FindStringSubmatch(c.do(strings.Fields("XREADGROUP GROUP g worker COUNT 1 BLOCK 20 STREAMS in >")...))
			if m != nil {
				eval(c, ack, m[1], m[2]) // the claiming script may have been first
			}
			return m != nil
		},
		"the HTTP consumer": func(*client) bool {
			var m struct {
				ReceiptHandle string
				Body          []byte
			}
			var fields struct{ N string }
			body, ok := strings.CutPrefix(ask("POST", "/api/v3/topic/in/consumer/g", ""), "200 ")
			if !ok || json.Unmarshal([]byte(body), &m) != nil || json.Unmarshal(m.Body, &fields) != nil {
				return false
			}
			if got := ask("DELETE", "/api/v3/topic/in/consumer/g/lease/"+m.ReceiptHandle, ""); got[0] == '4' {
				t.Errorf("message %s was taken from its HTTP consumer: %s", fields.N, got)
			}
			mu.Lock()
			defer mu.Unlock()
			overHTTP[fields.N]++
			return true
		},
	}
	var stop atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop.Store(true)
	done := map[string]*atomic.Int64{}
	for name, work := range clients {
		c, count := dial(t, addrs[len(done)%2]), new(atomic.Int64)
		done[name] = count
		wg.Go(func() {
			for !stop.Load() {
				if work(c) {
					count.Add(1)
				}
			}
		})
	}
	everyoneAdvances := func(when string) {
		for name, count := range done {
			from := count.Load()
			waitFor(t, name+when, func() bool { return count.Load() >= from+5 || t.Failed() })
		}
	}
	everyoneAdvances(" before the failover")
	if err := nodes[leader].Close(); err != nil {
		t.Fatal(err)
	}
	everyoneAdvances(" after the failover")
	stop.Store(true)
	wg.Wait()

	c := dial(t, addrs[0])
	c.do(strings.Fields("XREADGROUP GROUP g idle STREAMS in >")...)
	for eval(c, steal) {
	}
	times := overHTTP
	for _, m := range entry.FindAllStringSubmatch(c.do("XRANGE", "out", "-", "+"), -1) {
		times[m[2]]++
	}
	// A receive whose reply was lost in the failover leaves its message leased.
	leased := strings.Count(c.do("XPENDING", "in", "g", "-", "+", "1000"), "|tercet:http|")
	added.Range(func(n, _ any) bool {
		if times[n.(string)] == 0 {
			leased--
		}
		return true
	})
	if leased < 0 {
		t.Errorf("%d messages were acknowledged and not published", -leased)
	}
	for n, count := range times {
		if count > 1 {
			t.Errorf("message %s was finished %d times", n, count)
		}
	}
}

// sortMaps orders the maps in a script's reply, because Lua does not specify the order of a table.
func (v *value) sortMaps() {
	for i := range v.list {
		v.list[i].sortMaps()
	}
	if v.t == '%' {
		pairs := slices.Collect(slices.Chunk(v.list, 2))
		slices.SortFunc(pairs, func(a, b []value) int { return strings.Compare(a[0].text, b[0].text) })
		v.list = slices.Concat(pairs...)
	}
}

// TestDifferentialStreamScripts is TestDifferential against Valkey with every command in a script. The scripts of a pipeline or a
// transaction share a speculation.
func TestDifferentialStreamScripts(t *testing.T) {
	testenv.Integration(t)
	_, addr := nodeServer(t)
	server := runRedis(t, "valkey-server")
	seed, sequences := testenv.Seed(t), uint64(6)
	if testenv.Campaign() {
		sequences = 200
	} else if testing.Short() {
		sequences = 3 // one per pipeline depth
	}
	for one := seed; one < seed+sequences; one++ {
		v3, pipeline := one%2 == 1, []int{1, 7, 50}[one%3]
		g := &generator{r: rand.New(rand.NewPCG(one, 0))}
		steps := slices.DeleteFunc(g.sequence(250), func(s step) bool { return s[0] == "COPY" })
		ours, theirs := dialPeer(t, addr, v3), dialPeer(t, server, v3)
		ours.script = callArgs
		if one%4 == 1 {
			ours.script = "redis.setresp(3) " + callArgs
		}
		theirs.script = ours.script
		at, us, them := compare(t, ours, theirs, steps, pipeline)
		// A machine that stands still for seconds makes a node time out, which is no reply to compare.
		for try := 0; try < 20 && (strings.Contains(us, render.ErrUnknownOutcome) || strings.Contains(us, "CLUSTERDOWN")); try++ {
			at, us, them = compare(t, ours, theirs, steps, pipeline)
		}
		if at >= 0 {
			t.Errorf("TERCET_SEED=%d, RESP3 %v: %q\ntercet: %s\nvalkey: %s\nafter %q", one, v3, steps[at], us, them, shrink(t, ours, theirs, steps[:at+1]))
		}
	}
}
