package compat

import (
	"net"
	"os/exec"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// load loads or replaces a library. want is a prefix of the reply.
func (c *client) load(name, body, want string) {
	c.t.Helper()
	if got := c.do("FUNCTION", "LOAD", "REPLACE", "#!lua name="+name+"\n"+body); !strings.HasPrefix(got, want) {
		c.t.Errorf("loading %s\n got %s\nwant %s", body, got, want)
	}
}

const counterLibrary = `local steps = {one = 1}
	local function add(keys, args) return redis.call('incrby', keys[1], steps[args[1]]) end
	redis.register_function('add', add)
	server.register_function{function_name = 'Peek', flags = {'no-writes'}, callback = function(keys, args) return redis.call(args[1], keys[1]) end}
	redis.register_function('globals', function() return KEYS end)
	steps.two = 2`

// checkFunctions has the behaviour that Tercet shares with Valkey.
func checkFunctions(c *client) {
	const registering = "-ERR Error registering functions: ERR "
	c.load("counter", counterLibrary, "$7|counter")
	for body, want := range map[string]string{
		"":                                     "-ERR No functions registered",
		"x x":                                  "-ERR Error compiling function: user_function:2:",
		"redis.call('ping')":                   registering + "user_function:2: Script attempted to access nonexistent global variable 'call'",
		"local random = math.random":           registering + "user_function:2: Script attempted to access nonexistent global variable 'math'",
		"a = 1":                                registering + "user_function:2: Attempt to modify a readonly table",
		"redis.register_function('a', 1)":      registering + "second argument to server.register_function must be a function",
		"redis.register_function{flags={'x'}}": registering + "unknown flag given",
		"redis.register_function('a-', function() end)":                    "-ERR Function names can only contain",
		"for i = 1, 2 do redis.register_function('a', function() end) end": "-ERR Function already exists in the library",
	} {
		c.load("counter", body, want)
	}
	c.load("a-b", "", "-ERR Library names can only contain")
	c.load("other", "redis.register_function('ADD', function() end)", "-ERR Function ADD already exists")
	c.load("other", "redis.register_function('old', function() end)", "$5|other")
	c.load("other", "redis.register_function{function_name='new', description='d', flags={'allow-stale'}, callback=function() return 7 end}", "$5|other")
	if got := c.do("FUNCTION", "LOAD", "#!lua name=other\n"); got != "-ERR Library 'other' already exists" {
		c.t.Errorf("without REPLACE: %s", got)
	}
	c.check([][2]string{
		{"FLUSHALL", "+OK"},
		{"FCALL add 1 n one", ":1"},
		{"FCALL ADD 1 n two", ":3"},
		{"FCALL_RO peek 1 n get", "$1|3"},
		{"FCALL peek 1 n del", "-ERR Write commands are not allowed from read-only scripts…"},
		{"FCALL_RO add 1 n one", "-ERR Can not execute a script with write flag using *_ro command."},
		{"FCALL globals 0", "-ERR user_function:6: Script attempted to access nonexistent global variable 'KEYS'…"},
		{"EVAL return(redis.call('get',KEYS[1])) 1 n", "$1|3"},
		{"EVAL return(redis.call('fcall','new',0)) 0", "-ERR This Valkey command is not allowed from script…"},
		{"FCALL old 0", "-ERR Function not found"},
		{"FCALL add x", "-ERR Bad number of keys provided"},
		{"FCALL add 1", "-ERR Number of keys can't be greater than number of args"},
		{"FUNCTION LOAD x", "-ERR Missing library metadata"},
		{"FUNCTION LIST LIBRARYNAME", "-ERR library name argument was not given"},
		{"FUNCTION LIST LIBRARYNAME O*", "*1|*6|$12|library_name|$5|other|$6|engine|$3|LUA|$9|functions|*1|*6|$4|name|$3|new|$11|description|$1|d|$5|flags|*1|+allow-stale"},
		{"FUNCTION STATS", "*4|$14|running_script|$-1|$7|engines|*2|$3|LUA|*4|$15|libraries_count|:2|$15|functions_count|:4"},
		{"FUNCTION KILL", "-NOTBUSY…"},
		{"MULTI", "+OK"}, {"FCALL new 0", "+QUEUED"}, {"FUNCTION DELETE other", "+QUEUED"}, {"FCALL new 0", "+QUEUED"}, {"INCR n", "+QUEUED"},
		{"EXEC", "*4|:7|+OK|-ERR Function not found|:4"},
		{"FUNCTION DELETE other", "-ERR Library not found"},
	})
	c.pipeline([2]string{"SELECT 1", "+OK"}, [2]string{"FCALL add 1 n one", ":1"}, [2]string{"FUNCTION FLUSH SYNC", "+OK"},
		[2]string{"FCALL add 1 n one", "-ERR Function not found"}, [2]string{"FUNCTION LIST", "*0"})
}

func TestFunctions(t *testing.T) {
	t.Parallel()
	_, addr := nodeServer(t)
	c := dial(t, addr)
	checkFunctions(c)
	c.load("counter", counterLibrary+" redis.register_function('state', function() steps.one = steps.one + 1 return steps.one end)", "$7|counter")
	c.load("endless", "for i = 1, 1e9 do redis.register_function('f' .. i, function() end) end", "-ERR Error registering functions: ERR script exceeded its limit")
	c.check([][2]string{
		{"FCALL state 0", ":2"}, {"FCALL state 0", ":2"},
		{"MULTI", "+OK"}, {"FUNCTION FLUSH", "+QUEUED"}, {"EVAL " + tooMuchMemory + " 0", "+QUEUED"}, {"EXEC", "-EXECABORT…"},
		{"ACL SETUSER u on >secret ~n +fcall +get", "+OK"}, {"AUTH u secret", "+OK"},
		{"FCALL peek 1 n get", "$1|1"}, {"FCALL peek 1 m get", "-NOPERM…"}, {"FCALL add 1 n one", "-ERR ACL failure in script…"}, {"FUNCTION FLUSH", "-NOPERM…"},
	})
}

func TestFunctionsOnValkey(t *testing.T) {
	testenv.Integration(t)
	checkFunctions(dial(t, redistest.StartProgram(t, "valkey-server").Addr()))
}

func TestFunctionsThroughFailover(t *testing.T) {
	t.Parallel()
	nodes, servers, addrs := threeServers(t, Limits{})
	c, other := dial(t, addrs[1]), dial(t, addrs[2])
	padding := "\n--" + strings.Repeat("x", 900<<10)
	c.load("counter", counterLibrary+" redis.register_function('spin', function() while true do redis.call('incr', 'n') end end)"+padding, "$7|counter")
	c.send("FCALL", "spin", "0")
	waitFor(t, "the function to be slow", func() bool { return servers[0].scripts.BusyStats() != nil })
	other.check([][2]string{{"FUNCTION STATS", "*4|$14|running_script|*6|$4|name|$4|spin|$7|command|*3|$5|FCALL|…"}, {"FUNCTION KILL", "+OK"}})
	if got := c.reply(); !strings.Contains(got, "killed") {
		t.Errorf("the function's reply: %s", got)
	}
	if err := nodes[0].Close(); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "a new leader", func() bool { return other.do("EXISTS", "n") == ":0" })
	other.want("FCALL add 1 n two", ":2")
}

func TestMissingFeatures(t *testing.T) {
	_, addr := start(t, Options{Backend: newFake()})
	c := dial(t, addr)
	const failed = "-ERR CONFIG SET failed (possibly related to argument "
	c.check([][2]string{
		{"GEOPOS k", "-ERR unknown command 'GEOPOS', with args beginning with: 'k' (Tercet has no geospatial commands…"},
		{"dump k", "-ERR unknown command 'dump', with args beginning with: 'k' (Tercet has no DUMP format…"},
		{"SYNC", "-ERR unknown command 'SYNC', with args beginning with: (Tercet has no Valkey replication…"},
		{"FUNCTION DUMP", "-ERR unknown subcommand 'DUMP'. Try FUNCTION HELP. (Tercet has no DUMP format…"},
		{"CONFIG SET maxmemory-policy NoEviction appendonly yes stream-node-max-bytes 4kb", "+OK"},
		{"CONFIG SET appendonly yes maxmemory 1gb", failed + "'maxmemory')…"},
		{"CONFIG SET appendonly yes other 1", "-ERR Unknown option…"},
	})
	if got := c.do("CONFIG", "SET", "notify-keyspace-events", ""); got != "+OK" {
		t.Errorf("turning notifications off: %s", got)
	}
}

func TestValkeyBenchmark(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	_, addr := nodeServer(t)
	_, port, _ := net.SplitHostPort(addr)
	out, err := exec.CommandContext(t.Context(), "valkey-benchmark", "-p", port, "-n", "200", "-q").CombinedOutput()
	if err != nil || !strings.Contains(string(out), "FCALL: ") {
		t.Errorf("%v\n%s", err, out)
	}
}
