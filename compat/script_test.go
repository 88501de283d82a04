package compat

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/lua/script"
	"tercet.dev/tercet/compat/internal/lua/scripting"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// wantScript runs a script without keys. A want that ends in … is a prefix.
func (c *client) wantScript(source, want string, args ...string) {
	c.t.Helper()
	got := c.do(append([]string{"EVAL", source, "0"}, args...)...)
	if prefix, partial := strings.CutSuffix(want, "…"); got != want && !(partial && strings.HasPrefix(got, prefix)) {
		c.t.Errorf("%s %q\n got %s\nwant %s", source, args, short(got), want)
	}
}

// callArgs is a script that runs its arguments as a command.
const callArgs = "return redis.pcall(unpack(ARGV))"

func (c *client) checkInScripts(lines [][2]string) {
	c.t.Helper()
	for _, x := range lines {
		c.wantScript(callArgs, x[1], strings.Fields(x[0])...)
	}
}

// tooMuchMemory is a script without blanks that adds an entry and then exceeds a limit.
const tooMuchMemory = "redis.call('xadd','many','*','f','v')string.rep('v',2^30)"

func TestScriptCommands(t *testing.T) {
	t.Parallel()
	s, addr := nodeServer(t)
	c, other := dial(t, addr), dial(t, addr)
	sha := script.SHA([]byte("return(KEYS[1]..ARGV[1])"))
	c.check([][2]string{
		{"EVALSHA " + sha + " 1 a b", "-NOSCRIPT No matching script. Please use EVAL."},
		{"SCRIPT LOAD return(KEYS[1]..ARGV[1])", "$40|" + sha},
		{"EVALSHA " + strings.ToUpper(sha) + " 1 a b", "$2|ab"},
		{"EVALSHA_RO " + sha + " 1 a b", "$2|ab"},
		{"SCRIPT EXISTS " + sha + " none", "*2|:1|:0"},
		{"SCRIPT FLUSH ASYNC", "+OK"},
		{"SCRIPT EXISTS " + sha, "*1|:0"},
		{"SCRIPT LOAD return(", "-ERR Error compiling script…"},
		{"SCRIPT KILL", "-NOTBUSY…"},
		{"EVAL return 2 a", "-ERR Number of keys can't be greater than number of args"},
		{"EVAL return -1", "-ERR Number of keys can't be negative"},
		{"EVAL_RO return(redis.call('del','k')) 0", "-ERR Write commands are not allowed from read-only scripts…"},
	})
	c.checkInScripts([][2]string{
		{"SET k 1 EXAT 99999999999", "+OK"},
		{"RENAME k n", "+OK"},
		{"EXPIRETIME n", ":99999999999"},
		{"KEYS *", "*1|$1|n"},
		{"MEMORY USAGE n", ":…"},
		{"TIME", "*2|$10|…"},
		{"PING", "+PONG"},
		{"BLPOP none 0", "$-1"},
		{"XADD s MAXLEN ~ 10 1-1 f v", "$3|1-1"},
		{"XREAD STREAMS s 0", "*1|*2|$1|s|*1|*2|$3|1-1|*2|$1|f|$1|v"},
		{"XADD n * f v", "-WRONGTYPE…"},
		{"XDEL s nonsense", "-ERR Invalid stream ID…"},
		{"NOSUCH", "-ERR Unknown command called from script"},
		{"GET", "-ERR Wrong number of args calling command from script"},
		{"MULTI", "-ERR This Valkey command is not allowed from script"},
		{"FLUSHALL", "-ERR 'flushall' is not allowed from scripts in Tercet…"},
		{"COPY s copy", ":1"},
	})

	t.Log("an error keeps the earlier writes, and a limit discards them")
	c.wantScript("redis.call('incr','n') redis.call('lpush','n','v')", "-WRONGTYPE…")
	c.wantScript("redis.call('incr','n') redis.call('set','big1',1) "+tooMuchMemory, "-ERR script exceeded its limit…")
	c.want("MGET n big1", "*2|$1|2|$-1")

	t.Log("a script that writes nothing is not in the log")
	before := s.backend.Status().AppliedIndex
	for range 50 {
		c.wantScript("return redis.call('rpoplpush','none','other') or redis.call('get','n')", "$1|2")
	}
	if n := s.backend.Status().AppliedIndex - before; n >= 50 {
		t.Errorf("50 polls took %d entries", n)
	}

	t.Log("databases")
	c.want("SELECT 3", "+OK")
	c.wantScript("redis.call('xadd','s','9-9','f','v') redis.call('select',4) return redis.call('incr','n')", ":1")
	c.check([][2]string{{"XLEN s", ":1"}, {"EXISTS n", ":0"}, {"SELECT 4", "+OK"}, {"GET n", "$1|1"}, {"SELECT 0", "+OK"}})

	t.Log("a script wakes blocked clients and reaches subscribers")
	for _, x := range [][3]string{
		{"BZPOPMIN z 0", "ZADD z 1 m", "*3|$1|z|$1|m|$1|1"},
		{"XREAD BLOCK 0 STREAMS s 1-1", "XADD s 2-2 f v", "*1|*2|$1|s|*1|*2|$3|2-2|*2|$1|f|$1|v"},
	} {
		other.send(strings.Fields(x[0])...)
		waitFor(t, "the client to block", func() bool { return s.blocked.Load() == 1 || t.Failed() })
		c.wantScript(callArgs, "…", strings.Fields(x[1])...)
		if got := other.reply(); got != x[2] {
			t.Errorf("%s: %s", x[0], got)
		}
	}
	other.do("SUBSCRIBE", "news")
	c.wantScript(callArgs, ":1", "PUBLISH", "news", "hello")
	if got := other.reply(); got != "*3|$7|message|$4|news|$5|hello" {
		t.Errorf("the subscriber got %s", got)
	}
}

func TestScriptsObeyACL(t *testing.T) {
	t.Parallel()
	_, addr := nodeServer(t)
	admin, c := dial(t, addr), dial(t, addr)
	admin.want("MSET app:1 1 secret 2", "+OK")
	admin.want("ACL SETUSER app on >pw ~app:* &app:* +@all -del (~logs:* +xadd)", "+OK")
	c.want("AUTH app pw", "+OK")
	c.check([][2]string{{"EVAL return(1) 1 secret", "-NOPERM…"}})
	c.checkInScripts([][2]string{
		{"GET app:1", "$1|1"},
		{"GET secret", "-ERR ACL failure in script: No permissions to access a key"},
		{"DEL app:1", "-ERR ACL failure in script: …"},
		{"PUBLISH news x", "-ERR ACL failure in script: No permissions to access a channel"},
		{"KEYS *", "*1|$5|app:1"},
		{"SCAN 0", "*2|$1|0|*1|$5|app:1"},
		{"XADD logs:1 1-1 f v", "$3|1-1"},
		{"XLEN logs:1", "-ERR ACL failure in script: …"},
	})
	c.wantScript("return {redis.acl_check_cmd('get','app:1'), redis.acl_check_cmd('get','secret') or 0}", "*2|:1|:0")
	if log := admin.do("ACL", "LOG", "1"); !strings.Contains(log, "|lua|") || !strings.Contains(log, "|logs:1|") {
		t.Errorf("ACL LOG: %s", log)
	}
}

func TestScriptsCannotReachOutboxes(t *testing.T) {
	t.Parallel()
	_, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0], ReserveOutboxes: true})
	c := dial(t, addr)
	const outbox = limits.OutboxPrefix + "iad1"
	c.want("RPUSH k 1", ":1")
	for _, line := range []string{"XRANGE @ - +", "XREAD STREAMS s @ 0 0", "XADD @ * f v", "XTRIM @ MAXLEN 0", "DEL k @", "RENAME k @", "COPY @ k",
		"MOVE @ 1", "PEXPIRE @ 1", "SORT k STORE @", "ZUNIONSTORE @ 1 z", "MEMORY USAGE @"} {
		c.wantScript(callArgs, "-ERR ACL failure in script: No permissions to access a key", strings.Fields(strings.ReplaceAll(line, "@", outbox))...)
	}
	c.want("EVAL return(1) 1 "+outbox, "-NOPERM No permissions to access a key")
	c.want("DBSIZE", ":1")
}

// Pops that wait on each node are served from what a script has left in a list, not from what it had there in between.
func TestScriptWakesPops(t *testing.T) {
	t.Parallel()
	nodes := nodetest.Start(t, 3)
	var waiting []*client
	var c *client
	for i, line := range []string{"BLPOP jobs 0", "BLMOVE jobs active LEFT LEFT 0", "BLPOP none jobs 0"} {
		s, addr := start(t, Options{Backend: nodes[i]})
		c, waiting = dial(t, addr), append(waiting, dial(t, addr))
		waiting[i].blockOn(s, 1, line)
	}
	c.wantScript("redis.call('rpush','jobs','x') redis.call('del','jobs') return redis.call('rpush','jobs','a','b','c','d')", ":4")
	var popped []byte
	for _, w := range waiting {
		reply := w.reply()
		popped = append(popped, reply[len(reply)-1])
	}
	slices.Sort(popped)
	if string(popped) != "abc" {
		t.Errorf("the pops got %q", popped)
	}
	c.want("LRANGE jobs 0 -1", "*1|$1|d")
}

func TestScriptsInPipelinesAndTransactions(t *testing.T) {
	t.Parallel()
	s, addr := nodeServer(t)
	c, other := dial(t, addr), dial(t, addr)
	incr := script.SHA([]byte("return redis.call('incr','n')"))
	c.do("SCRIPT", "LOAD", "return redis.call('incr','n')")

	before := s.backend.Status().AppliedIndex
	var pipeline strings.Builder
	var want []string
	for i := range 600 {
		line, reply := "EVALSHA "+incr+" 0", fmt.Sprint(":", i+1)
		switch {
		case i%100 == 0:
			line = "INCR n"
		case i%3 == 0:
			line, reply = "MULTI\r\n"+line+"\r\nEXEC", "*1|"+reply
			want = append(want, "+OK", "+QUEUED")
		}
		pipeline.WriteString(line + "\r\n")
		want = append(want, reply)
	}
	c.raw(pipeline.String() + "EVAL return( 0\r\nGET n\r\n")
	for i, want := range append(want, "-ERR Error compiling", "$3|600") {
		if got := c.reply(); got != want && !(want[0] == '-' && strings.HasPrefix(got, want)) {
			t.Fatalf("reply %d: %s, want %s", i, got, want)
		}
	}
	if n := s.backend.Status().AppliedIndex - before; n > 200 {
		t.Errorf("600 pipelined commands took %d entries", n)
	}

	exec := func(want string, lines ...string) {
		t.Helper()
		c.want("MULTI", "+OK")
		for _, line := range lines {
			c.want(line, "+QUEUED")
		}
		c.check([][2]string{{"EXEC", want}})
	}
	run := "EVALSHA " + incr + " 0"
	exec("*6|+OK|:6|$3|1-1|-NOSCRIPT No matching script. Please use EVAL.|+PONG|$1|6",
		"SET n 5", run, "XADD s 1-1 f v", "EVALSHA "+strings.Repeat("0", 40)+" 0", "PING", "GET n")
	exec("*3|+OK|:1|+OK", "SELECT 1", run, "SELECT 0")
	exec("-EXECABORT Transaction discarded because of: 'flushall' cannot be in a transaction with a script", run, "FLUSHALL")
	exec("-EXECABORT Transaction discarded because of: script exceeded its limit…", run, "EVAL "+tooMuchMemory+" 0")
	c.want("WATCH n", "+OK")
	exec("*1|:7", run)
	c.want("WATCH n", "+OK")
	other.want(run, ":8")
	exec("*-1", run)
	c.want("GET n", "$1|8")
}

func TestSlowScriptBlocksOnlyScripts(t *testing.T) {
	t.Parallel()
	s, addr := nodeServer(t)
	c, other := dial(t, addr), dial(t, addr)
	for killed := false; !killed; { // on a busy machine, the script may reach its limit first
		c.send("EVAL", "redis.call('set','partial',1) while true do redis.call('exists','k') end", "0")
		reply := make(chan string, 1)
		go func() { got, _ := readReply(c.r); reply <- got }()
		waitFor(t, "the script to start", func() bool { return s.scripts.Running() || len(reply) > 0 })
		other.check([][2]string{{"XADD s * f v", "$…"}, {"INCR n", ":…"}})
		waitFor(t, "the script to end", func() bool { return len(reply) > 0 || other.do("SCRIPT", "KILL") == "+OK" })
		got := <-reply
		killed = strings.Contains(got, "SCRIPT KILL")
		if !killed && !strings.Contains(got, "exceeded its limit") {
			t.Fatalf("the script's reply: %s", got)
		}
	}
	c.want("EXISTS partial", ":0")
}

// Scripts that read and then write race with plain commands on the same keys, through every node and through a change of leader. Each
// reply is a different number, so none was lost, applied twice, or based on an old value.
//
//tier:slow
func TestScriptsOnHotKeysThroughFailover(t *testing.T) {
	t.Parallel()
	nodes := nodetest.Start(t, 3)
	leads := func(n *raft.Node) bool { _, leads := n.Leading(); return leads }
	leader := -1
	waitFor(t, "a leader", func() bool { leader = slices.IndexFunc(nodes, leads); return leader >= 0 })
	var addrs []string
	for i := range nodes {
		_, addr := start(t, Options{Backend: nodes[(leader+i)%3]})
		addrs = append(addrs, addr)
	}
	const source = `for i = 1, ARGV[1] do redis.call('exists', 'n') end
		local n = redis.call('get', 'n') + 1
		redis.call('set', 'n', n)
		redis.call('xadd', 'events', '*', 'n', n)
		redis.call('zadd', 'marker', 0, 'm')
		return n`
	first := dial(t, addrs[0])
	first.want("SET n 0", "+OK")
	first.do("SCRIPT", "LOAD", source)
	sha := script.SHA([]byte(source))

	var (
		mu               sync.Mutex
		seen             = map[int]bool{}
		stop             atomic.Bool
		wg               sync.WaitGroup
		commands         = []string{"EVALSHA " + sha + " 0 0", "EVALSHA " + sha + " 0 0", "EVALSHA " + sha + " 0 3000", "INCR n", "XADD events * n 0", "BZPOPMIN marker 0.01"}
		done             = make([]atomic.Int64, len(commands))
		everyoneAdvances = func(what string) {
			for i := range done {
				from := done[i].Load()
				waitFor(t, commands[i]+" "+what, func() bool { return done[i].Load() >= from+5 || t.Failed() })
			}
		}
	)
	defer wg.Wait()
	defer stop.Store(true)
	for i := range 2 * len(commands) {
		c, kind := dial(t, addrs[1+i/len(commands)]), i%len(commands)
		wg.Go(func() {
			for !stop.Load() {
				got := c.do(strings.Fields(commands[kind])...)
				n, err := strconv.Atoi(strings.TrimPrefix(got, ":"))
				mu.Lock()
				if got[0] == '-' && !strings.HasPrefix(got, "-TRYAGAIN") || err == nil && seen[n] {
					t.Errorf("%s: %s", commands[kind], got)
				}
				if err == nil {
					seen[n] = true
				}
				mu.Unlock()
				if got[0] != '-' {
					done[kind].Add(1)
				}
			}
		})
	}
	everyoneAdvances("before the failover")
	if err := nodes[leader].Close(); err != nil {
		t.Fatal(err)
	}
	everyoneAdvances("after the failover")
	stop.Store(true)
	wg.Wait()
	c := dial(t, addrs[1])
	c.want("INCRBY n 0", fmt.Sprint(":", len(seen)))
	c.want("XLEN events", fmt.Sprint(":", done[0].Load()+done[1].Load()+done[2].Load()+done[4].Load()))

	t.Log("a script that came with EVAL at one node is found at another")
	c.wantScript("return 42", ":42")
	dial(t, addrs[2]).want("EVALSHA "+script.SHA([]byte("return 42"))+" 0", ":42")
}

func TestScriptsPassThrough(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	_, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0], Upstream: Target(r.Addr()), UpstreamKeep: []string{"order*"}})
	sha := script.SHA([]byte("return(redis.call('incr','n'))"))
	dial(t, addr).check([][2]string{
		{"SCRIPT LOAD return(redis.call('incr','n'))", "$40|" + sha},
		{"EVALSHA " + sha + " 1 n", ":1"},
		{"EVALSHA " + sha + " 0", ":2"},
		{"EVALSHA " + sha + " 1 orders", "-ERR 'evalsha' runs on the upstream only…"},
		{"SCRIPT DEBUG NO", "+OK"},
	})
	c := dial(t, addr)
	c.load("l", "redis.register_function('get', function() return redis.call('get', 'n') end)", "$1|l")
	c.check([][2]string{
		{"FCALL get 0", "$1|2"}, {"FCALL get 1 n", "$1|2"}, {"FUNCTION DUMP", "$…"}, {"FUNCTION LIST", "*1|…"},
		{"FCALL get 1 orders", "-ERR 'fcall' runs on the upstream only…"},
	})
	if got := r.Do("GET", "n"); got != "2" {
		t.Errorf("the upstream has %q", got)
	}
}

func TestEveryDataCommandRunsInScripts(t *testing.T) {
	for _, spec := range command.Specs() {
		switch spec.Group {
		case "string", "list", "set", "sorted-set", "hash":
			if !scripting.CanCall(spec) {
				t.Errorf("%s cannot be called from a script", spec.Name)
			}
		}
	}
}

func TestScriptWithoutCommandsDelaysNoOther(t *testing.T) {
	_, addr := nodeServer(t)
	c, other := dial(t, addr), dial(t, addr)
	c.raw("PING\r\n" + string(encodeCommand("EVAL", "while true do end", "0")))
	c.reply()
	other.wantScript("return redis.call('incr','n')", ":1")
	other.wantScript("return 2", ":2")
	waitFor(t, "the script to be killed", func() bool { return other.do("SCRIPT", "KILL") == "+OK" })
	if got := c.reply(); !strings.Contains(got, "SCRIPT KILL") {
		t.Errorf("the script's reply: %s", got)
	}
}

func TestScriptsEditBitmapsAndSketchesInBulk(t *testing.T) {
	testenv.Integration(t)
	testenv.Bulk(t)
	_, addr := nodeServer(t)
	c := dial(t, addr)
	c.nc.SetDeadline(time.Now().Add(time.Minute))
	c.wantScript("for i=1,1e5 do redis.call('setbit','b',1e6-7*i,1) end return redis.call('bitcount','b')", ":100000")
	c.wantScript(`local all={} for i=1,5e4 do all[i]=i redis.call('pfadd','each',i) end
		return redis.call('pfadd','once',unpack(all))`, ":1")
	c.wantLarge("the sketch", c.do("GET", "each"), c.do("GET", "once"))
}

func checkTypedStrings(t *testing.T, addr string) {
	const reply = `return {{big_number='12'},{verbatim_string={format='md',string='a'}},{verbatim_string={format='text',string=''}}}`
	c := dial(t, addr)
	for version, want := range map[string]string{"2": "*3|$2|12|$1|a|$0|", "3": "*3|(12|=5|md :a|=4|tex:"} {
		c.do("HELLO", version)
		c.wantScript(reply, want)
		c.wantScript("redis.call('ping') "+reply, want) // on the leader
	}
}

func TestScriptsReturnBigNumbersAndVerbatimStrings(t *testing.T) {
	_, addr := nodeServer(t)
	checkTypedStrings(t, addr)
	t.Run("valkey", func(t *testing.T) {
		testenv.Integration(t)
		checkTypedStrings(t, redistest.StartProgram(t, "valkey-server").Addr())
	})
}
