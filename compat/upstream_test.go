package compat

import (
	"fmt"
	"net"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
)

// Target makes an upstream of an address. The gateway's is used, which this package cannot import.
var Target func(addr string) Upstream

// IAMTarget makes one to which user app logs in with a token, which is returned.
var IAMTarget func(addr, ca string) (Upstream, string)

// startBoth runs a front end that keeps order* in the log and has a real server beside it.
func startBoth(t *testing.T) (*fakeBackend, *redistest.Server, string) {
	t.Helper()
	r := redistest.Start(t)
	b, addr := startBeside(t, r)
	return b, r, addr
}

func startBeside(t *testing.T, r *redistest.Server) (*fakeBackend, string) {
	t.Helper()
	return startOn(t, Target(r.Addr()))
}

func startOn(t *testing.T, up Upstream) (*fakeBackend, string) {
	t.Helper()
	b, _, addr := startWithin(t, up, Limits{})
	return b, addr
}

func startWithin(t *testing.T, up Upstream, l Limits) (*fakeBackend, *Server, string) {
	t.Helper()
	b := newFake()
	b.submit = func(cmd proto.Command, done func(raft.Reply, error)) {
		reply := raft.Reply{Zones: 3}
		if _, ok := cmd.(*proto.StreamAdd); ok {
			reply.Published = proto.Published{Count: 1, Stream: proto.StreamID{Ms: 7, Seq: 1}}
		}
		done(reply, nil)
	}
	b.query = func(q proto.Query) (proto.Answer, error) {
		a := proto.Answer{Stream: &proto.StreamAnswer{}}
		if q.Stream != nil {
			a.Stream.Keys = make([]proto.KeyInfo, len(q.Stream.Keys))
		}
		return a, nil
	}
	s, addr := start(t, Options{Backend: b, Upstream: up, UpstreamKeep: []string{"order*"}, Limits: l})
	return b, s, addr
}

func TestPassThrough(t *testing.T) {
	testenv.Integration(t)
	b, r, addr := startBoth(t)
	c := dial(t, addr)
	c.want("SET k v", "+OK")
	c.want("GET k", "$1|v")
	c.want("GET nothing", "$-1")
	c.want("LPUSH l 1 2 3", ":3")
	c.want("LRANGE l 0 -1", "*3|$1|3|$1|2|$1|1")
	c.want("HSET h a 1", ":1")
	c.want("EVAL return{KEYS[1],1} 1 x", "*2|$1|x|:1")
	c.want("XADD elsewhere 1-1 a b", "$3|1-1")
	c.want("XADD orders * a b", "$3|7-1")
	c.want("MSET a 1 b 2", "+OK")
	c.want("NOSUCHCOMMAND a", "-ERR unknown command 'NOSUCHCOMMAND', with args beginning with: 'a' ")
	c.want("DBSIZE", ":6")
	spans := "-ERR the keys of this command are on two servers: those that match order* are in Tercet, others on the upstream; use one command for each server"
	c.want("DEL k orders", spans)
	only := " runs on the upstream only, and keys that match order* are in Tercet: use keys that match none of these"
	c.want("GEOADD orders 1 1 m", "-ERR 'geoadd'"+only)
	c.want("MSET a 1 orders 2", spans)
	c.want("EVAL return(1) 1 orders", "-ERR 'eval'"+only)
	c.want("EVAL return(1) 2 k orders", "-ERR 'eval'"+only)
	c.want("TERCET GETSTREAM orders", "-ERR no such key")
	c.want("TERCET GETSTREAM elsewhere", "-ERR 'tercet' runs in Tercet only, and keys that match none of order* are on the upstream: use keys that match one of these")
	// Keys that only the arguments tell.
	c.want("ZADD z 1 a", ":1")
	c.want("ZUNIONSTORE out 2 z orders", spans)
	c.want("ZUNIONSTORE out 2 z nothing", ":1")
	c.want("ZINTER 2 z orders", spans)
	c.want("SORT l LIMIT 0 2 STORE orders", spans)
	c.want("SORT l GET orders:*", spans)
	c.want("SORT l LIMIT 0 2 STORE sorted", ":2")
	c.want("GEORADIUS g 0 0 1 km STORE orders", "-ERR 'georadius'"+only)
	// What a key takes is known where it is.
	if got := c.do("MEMORY", "USAGE", "l"); !strings.HasPrefix(got, ":") {
		t.Errorf("MEMORY USAGE of an upstream's key: %s", got)
	}
	if got := c.do("MEMORY", "STATS"); !strings.HasPrefix(got, "*") {
		t.Errorf("MEMORY STATS: %s", got)
	}
	if got := r.Do("EXISTS", "orders"); got != "0" {
		t.Errorf("the log's stream is on the upstream")
	}
	for _, cmd := range b.commands {
		if add, ok := cmd.(*proto.StreamAdd); ok && add.Key != "orders" {
			t.Errorf("the log got %+v", add)
		}
	}
	// The record of a bridge goes with the stream it is about.
	c.want("WATCH {orders}:tercet:bridge", "+OK")
	c.want("MULTI", "+OK")
	c.want("XADD orders * a b", "+QUEUED")
	c.want("SET {orders}:tercet:bridge x", "+QUEUED")
	c.want("SET {elsewhere}:tercet:bridge x", "-ERR this transaction runs in Tercet, and the command belongs to the upstream: use two transactions")
	c.want("DISCARD", "+OK")
	// HELLO changes the version on both sides.
	if got := c.do("HELLO", "3"); !strings.HasPrefix(got, "%") {
		t.Fatalf("HELLO 3: %s", got)
	}
	c.want("GET nothing", "_")
	c.want("HSET h b 1", ":1")
}

// TestPassThroughPipeline mixes both sides in one pipeline, far deeper than any buffer: replies come in order.
func TestPassThroughPipeline(t *testing.T) {
	testenv.Integration(t)
	_, _, addr := startBoth(t)
	c := dial(t, addr)
	const n = 20_000
	go func() {
		var all []byte
		for i := range n {
			switch i % 4 {
			case 0:
				all = append(all, encodeCommand("XADD", "orders", "*", "a", "b")...)
			case 3:
				all = append(all, encodeCommand("ECHO", fmt.Sprint(i))...)
			default:
				all = append(all, encodeCommand("INCR", "n")...)
			}
		}
		c.nc.Write(all)
	}()
	count := 0
	for i := range n {
		want := ""
		switch i % 4 {
		case 0:
			want = "$3|7-1"
		case 3:
			want = fmt.Sprintf("$%d|%d", len(fmt.Sprint(i)), i)
		default:
			count++
			want = fmt.Sprintf(":%d", count)
		}
		if got := c.reply(); got != want {
			t.Fatalf("reply %d: %s, want %s", i, got, want)
		}
	}
}

func TestPassThroughTransactions(t *testing.T) {
	testenv.Integration(t)
	_, r, addr := startBoth(t)
	c := dial(t, addr)
	c.want("MULTI", "+OK")
	c.want("SET a 1", "+QUEUED")
	c.want("INCR a", "+QUEUED")
	c.want("EXEC", "*2|+OK|:2")

	c.want("MULTI", "+OK")
	c.want("MULTI", "-ERR MULTI calls can not be nested")
	c.want("DISCARD", "+OK")
	c.want("MULTI", "+OK")
	c.want("EXEC", "*0")
	c.want("EXEC", "-ERR EXEC without MULTI")

	c.want("MULTI", "+OK")
	c.want("SET a 5", "+QUEUED")
	c.want("XADD orders * a b", "-ERR this transaction runs on the upstream, and the command uses keys stored in Tercet: use two transactions")
	c.want("EXEC", "-EXECABORT Transaction discarded because of previous errors.")
	c.want("GET a", "$1|2")

	c.want("MULTI", "+OK")
	c.want("XADD orders * a b", "+QUEUED")
	c.want("SET a 5", "-ERR this transaction runs in Tercet, and the command belongs to the upstream: use two transactions")
	c.want("EXEC", "-EXECABORT Transaction discarded because of previous errors.")
	c.want("GET a", "$1|2")

	c.want("WATCH a", "+OK")
	r.Do("SET", "a", "changed")
	c.want("MULTI", "+OK")
	c.want("SET a 6", "+QUEUED")
	c.want("EXEC", "*-1")
	c.want("GET a", "$7|changed")

	// Clients whose passwords expire log in again at any time: that ends no watch.
	c.want("WATCH a", "+OK")
	c.want("AUTH default any", "+OK")
	r.Do("SET", "a", "changed")
	c.want("MULTI", "+OK")
	c.want("SET a 6", "+QUEUED")
	c.want("EXEC", "*-1")
	c.want("MULTI", "+OK")
	c.want("AUTH default any", "-ERR Command not allowed inside a transaction")
	c.want("SET a 7", "+QUEUED")
	c.want("CLIENT REPLY OFF", "-ERR Command 'client|reply' not allowed inside a transaction")
	c.want("DISCARD", "+OK")

	// What is watched and what is written is on one side.
	both := "-ERR the keys of this command and the watched keys are on two servers: those that match order* are in Tercet, others on the upstream; use one command for each server"
	c.want("WATCH a", "+OK")
	c.want("WATCH orders", both)
	c.want("MULTI", "+OK")
	c.want("XADD orders * a b", both)
	c.want("EXEC", "-EXECABORT Transaction discarded because of previous errors.")
	c.want("WATCH orders", "+OK")
	c.want("WATCH a", both)
	c.want("UNWATCH", "+OK")

	// Whatever ends a transaction ends the watch.
	for _, end := range []string{"EXEC", "DISCARD"} {
		c.want("WATCH orders", "+OK")
		c.want("MULTI", "+OK")
		c.want("SET a 6", both)
		c.do(end)
		c.want("MULTI", "+OK")
		c.want("SET a changed", "+QUEUED")
		c.want("EXEC", "*1|+OK")
	}

	// What concerns neither side goes where the rest goes.
	c.want("MULTI", "+OK")
	c.want("PING", "+QUEUED")
	c.want("ECHO x", "+QUEUED")
	c.want("GET a", "+QUEUED")
	c.want("EXEC", "*3|+PONG|$1|x|$7|changed")
	c.want("MULTI", "+OK")
	c.want("PING", "+QUEUED")
	c.want("EXEC", "*1|+PONG")
	c.want("MULTI", "+OK")
	c.want("ECHO", "-ERR wrong number of arguments for 'echo' command")
	c.want("SET a 6", "+QUEUED")
	c.want("EXEC", "-EXECABORT Transaction discarded because of previous errors.")
	c.want("WATCH a", "+OK")
	r.Do("SET", "a", "changed")
	c.want("MULTI", "+OK")
	c.want("PING", "+QUEUED")
	c.want("EXEC", "*-1")

	// A connection that breaks takes the watch with it, and no command out of its transaction.
	c.want("WATCH a", "+OK")
	r.Do("CLIENT", "KILL", "TYPE", "normal")
	c.want("MULTI", "+OK")
	c.want("SET a 7", "+QUEUED")
	r.Do("CLIENT", "KILL", "TYPE", "normal")
	c.want("SET b 7", "+QUEUED")
	c.want("EXEC", "*-1")
	c.want("GET a", "$7|changed")
	c.want("MULTI", "+OK")
	c.want("SET a 8", "+QUEUED")
	r.Do("CLIENT", "KILL", "TYPE", "normal")
	testenv.Until(t, "the broken connection", func() error {
		if got := r.Do("INFO", "clients"); !strings.Contains(got, "connected_clients:1\r\n") && !strings.Contains(got, "connected_clients:1\n") {
			return fmt.Errorf("%s", got)
		}
		return nil
	})
	c.want("SET b 8", "+QUEUED")
	if got := c.do("EXEC"); got != "*2|+OK|+OK" && !strings.HasPrefix(got, "-ERR the connection to the upstream br") {
		t.Errorf("EXEC over a broken connection: %s", got)
	}
	if a, b := r.Do("GET", "a"), r.Do("GET", "b"); (a == "8") != (b == "8") {
		t.Errorf("half a transaction was done: %s, %s", a, b)
	}
}

func TestPassThroughBlockingAndMessages(t *testing.T) {
	testenv.Integration(t)
	_, r, addr := startBoth(t)
	c := dial(t, addr)
	c.send("BLPOP", "list", "0")
	c.send("ECHO", "behind")
	testenv.Until(t, "the client to block", func() error {
		if !strings.Contains(r.Do("INFO", "clients"), "blocked_clients:1") {
			return fmt.Errorf("not blocked")
		}
		return nil
	})
	r.Do("LPUSH", "list", "x")
	if got := c.reply(); got != "*2|$4|list|$1|x" {
		t.Errorf("BLPOP: %s", got)
	}
	if got := c.reply(); got != "$6|behind" {
		t.Errorf("ECHO behind it: %s", got)
	}

	for _, version := range []string{"2", "3"} {
		s := dial(t, addr)
		s.do("HELLO", version)
		s.want("SUBSCRIBE ch", map[string]string{"2": "*3|$9|subscribe|$2|ch|:1", "3": ">3|$9|subscribe|$2|ch|:1"}[version])
		c.want("PUBLISH ch hi", ":1")
		if got := s.reply(); got != map[string]string{"2": "*", "3": ">"}[version]+"3|$7|message|$2|ch|$2|hi" {
			t.Errorf("message: %s", got)
		}
		s.want("SUBSCRIBE", "-ERR wrong number of arguments for 'subscribe' command")
		if version == "3" {
			s.want("GET nothing", "_")
			s.want("PING", "+PONG")
		} else {
			s.want("GET k", "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context")
			s.want("PING", "*2|$4|pong|$0|")
		}
		s.want("UNSUBSCRIBE", map[string]string{"2": "*3|$11|unsubscribe|$2|ch|:0", "3": ">3|$11|unsubscribe|$2|ch|:0"}[version])
		s.want("SUBSCRIBE again", map[string]string{"2": "*3|$9|subscribe|$5|again|:1", "3": ">3|$9|subscribe|$5|again|:1"}[version])
		s.want("RESET", "+RESET")
		s.want("SET k v", "+OK")
		s.want("EVAL return{'subscribe','a'} 0", "*2|$9|subscribe|$1|a")
		s.want("XADD orders * a b", "$3|7-1")
	}

	// A client that goes while it blocks leaves nothing behind.
	gone := dial(t, addr)
	gone.send("BLPOP", "list", "0")
	testenv.Until(t, "the client to block", func() error {
		if !strings.Contains(r.Do("INFO", "clients"), "blocked_clients:1") {
			return fmt.Errorf("not blocked")
		}
		return nil
	})
	gone.nc.Close()
	testenv.Until(t, "the client to be gone", func() error {
		if !strings.Contains(r.Do("INFO", "clients"), "blocked_clients:0") {
			return fmt.Errorf("still blocked")
		}
		return nil
	})
}

func TestPassThroughWithoutUpstream(t *testing.T) {
	testenv.Integration(t)
	_, r, addr := startBoth(t)
	c := dial(t, addr)
	c.want("SET k v", "+OK")
	r.Kill()
	testenv.Until(t, "the broken connection", func() error {
		if got := c.do("GET", "k"); !strings.HasPrefix(got, "-ERR the upstream "+"redis://"+r.Addr()+" cannot be reached") {
			return fmt.Errorf("%s", got)
		}
		return nil
	})
	c.want("XADD orders * a b", "$3|7-1") // the log does not need it
	r.Run()
	c.want("SET k again", "+OK")
	c.want("GET k", "$5|again")
}

// TestPassThroughTools runs programs that know nothing of Tercet.
func TestPassThroughTools(t *testing.T) {
	testenv.Integration(t)
	_, _, addr := startBoth(t)
	_, port, _ := net.SplitHostPort(addr)
	out, err := exec.Command("redis-benchmark", "-p", port, "-n", "20000", "-P", "16", "-c", "10", "-q", "-t", "set,get,lpush,lpop,sadd,hset").CombinedOutput()
	if err != nil || strings.Contains(string(out), "rror") {
		t.Errorf("redis-benchmark: %v\n%s", err, out)
	}
}

// TestPassThroughDatabase: the database that a client has selected is its own through whatever ends its session.
func TestPassThroughDatabase(t *testing.T) {
	testenv.Integration(t)
	_, r, addr := startBoth(t)
	c := dial(t, addr)
	has := func(want string) {
		t.Helper()
		r.Do("CLIENT", "KILL", "TYPE", "normal")
		testenv.Until(t, "a new session", func() error {
			got := c.do("GET", "k")
			if strings.HasPrefix(got, "-ERR the connection to the upstream") {
				return fmt.Errorf("%s", got)
			}
			if got != want {
				t.Fatalf("GET k: %s, want %s", got, want)
			}
			return nil
		})
	}
	c.want("SET k none", "+OK")
	has("$4|none")
	c.want("SELECT 1", "+OK")
	c.want("SET k one", "+OK")
	has("$3|one")
	c.want("SELECT 99", "-ERR DB index is out of range")
	has("$3|one")
	if got := c.do("HELLO", "3"); !strings.HasPrefix(got, "%") {
		t.Fatalf("HELLO 3: %s", got)
	}
	c.want("GET k", "$3|one")
	c.want("MULTI", "+OK")
	c.want("HGETALL nothing", "+QUEUED")
	c.want("SELECT 2", "+QUEUED")
	c.want("SET k two", "+QUEUED")
	c.want("EXEC", "*3|%0|+OK|+OK")
	has("$3|two")
	c.want("RESET", "+RESET")
	c.want("GET k", "$4|none")
}

// TestPassThroughTracking: what is read on the upstream under tracking is invalidated behind the reply, as it is in the log.
func TestPassThroughTracking(t *testing.T) {
	testenv.Integration(t)
	_, r, addr := startBoth(t)
	r.Do("SET", "k", "v")
	c := dial(t, addr)
	if got := c.do("HELLO", "3"); !strings.HasPrefix(got, "%") {
		t.Fatalf("HELLO 3: %s", got)
	}
	hears := func(want string) {
		t.Helper()
		if got := c.reply(); got != ">2|$10|invalidate|"+want {
			t.Errorf("heard %s, want the invalidation of %s", got, want)
		}
	}
	c.want("CLIENT TRACKING ON", "+OK")
	c.want("GET k", "$1|v")
	hears("*1|$1|k")
	c.want("SET k v", "+OK")
	c.want("MGET k l", "*2|$1|v|_")
	hears("*2|$1|k|$1|l")
	c.want("CLIENT TRACKING OFF", "+OK")
	c.want("CLIENT TRACKING ON OPTIN", "+OK")
	c.want("GET k", "$1|v")
	c.want("CLIENT CACHING YES", "+OK")
	c.want("MULTI", "+OK")
	c.want("PTTL k", "+QUEUED")
	c.want("GET l", "+QUEUED")
	c.want("EXEC", "*2|:-1|_")
	hears("*2|$1|k|$1|l")
	c.want("CLIENT TRACKING OFF", "+OK")
	c.want("GET k", "$1|v")

	// Nobody would tell of these.
	_, addr = start(t, Options{Backend: newFake(), Upstream: Target(r.Addr()), UpstreamKeep: []string{"order*"}})
	c = dial(t, addr)
	c.want("CLIENT TRACKING ON BCAST PREFIX order", "+OK")
	c.want("CLIENT TRACKING OFF", "+OK")
	for _, prefixes := range []string{"", " PREFIX session:", " PREFIX ord", " PREFIX order: PREFIX session:"} {
		c.want("CLIENT TRACKING ON BCAST"+prefixes, "-ERR with --upstream, BCAST covers only keys stored in Tercet: give a PREFIX whose keys all match order*")
	}
	id := strings.TrimPrefix(dial(t, addr).do("CLIENT", "ID"), ":")
	c.want("CLIENT TRACKING ON REDIRECT "+id, "-ERR with --upstream, invalidations cannot be redirected: use RESP3 (HELLO 3)")
}

// TestPassThroughCache has a client keep what it reads, while another program changes it.
func TestPassThroughCache(t *testing.T) {
	testenv.Integration(t)
	_, r, addr := startBoth(t)
	c, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{addr}, ForceSingleClient: true})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, value := range []string{"one", "two", "three"} {
		r.Do("SET", "session:1", value)
		testenv.Until(t, "the new value", func() error {
			got, err := c.DoCache(t.Context(), c.B().Get().Key("session:1").Cache(), time.Hour).ToString()
			if err != nil || got != value {
				return fmt.Errorf("%q, want %q: %w", got, value, err)
			}
			return nil
		})
	}
}

// TestPassThroughWait: WAIT speaks for the side that the client has written to, whatever connection that went over.
func TestPassThroughWait(t *testing.T) {
	testenv.Integration(t)
	_, r, addr := startBoth(t)
	c := dial(t, addr)
	c.want("XADD orders * a b", "$3|7-1")
	c.want("GET k", "$-1")
	c.want("WAIT 2 0", ":2")
	c.want("INCR n", ":1")
	c.want("WAIT 1 10", ":0")
	redistest.Replica(t, r)
	c = dial(t, addr)
	c.want("INCR n", ":2")
	c.want("WAIT 1 0", ":1")
	c.want("MULTI", "+OK")
	c.want("SET k v", "+QUEUED")
	c.want("WAIT 0 0", "+QUEUED")
	if got := c.do("EXEC"); !strings.HasPrefix(got, "*2|+OK|:") {
		t.Errorf("WAIT in a transaction: %s", got)
	}
	// A client that ends its side is answered all the same.
	ended := dial(t, addr)
	ended.send("INCR", "n")
	ended.send("WAIT", "1", "0")
	if err := ended.nc.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if incr, wait := ended.reply(), ended.reply(); incr != ":3" || wait != ":1" {
		t.Errorf("a client that does not stay: INCR %s, WAIT %s", incr, wait)
	}
	// A number that may be about other writes is no answer.
	r.Do("ACL", "SETUSER", "default", "-publish")
	if got := c.do("WAIT", "1", "0"); !strings.HasPrefix(got, "-NOPERM") {
		t.Errorf("WAIT as a user who may not publish: %s", got)
	}
}

// TestPassThroughUser has a user with few rights: they hold on the upstream as they do in the log.
func TestPassThroughUser(t *testing.T) {
	testenv.Integration(t)
	_, r, addr := startBoth(t)
	r.Do("HSET", "cache:1", "a", "1")
	r.Do("ZADD", "cache:z", "1", "a")
	r.Do("LPUSH", "own:l", "1")
	dial(t, addr).want("ACL SETUSER app on >pw %R~cache:* ~own:* resetchannels &alerts:* +@all", "+OK")
	c := dial(t, addr)
	c.want("AUTH app pw", "+OK")
	const key, channel = "-NOPERM No permissions to access a key", "-NOPERM No permissions to access a channel"
	for range 2 { // over a connection that clients share, and over one of its own
		c.want("HGET cache:1 a", "$1|1")
		c.want("HSET cache:1 a 2", key)
		c.want("MGET cache:1 secret", key)
		c.want("ZUNIONSTORE own:z 1 cache:z", ":1")
		c.want("ZUNIONSTORE own:z 1 secret", key)
		c.want("ZUNIONSTORE cache:z 1 own:z", key)
		c.want("SORT own:l STORE secret", key)
		c.want("SORT own:l GET own:*", key) // as on a server: a pattern needs all keys
		c.want("SORT own:l GET #", "*1|$1|1")
		c.want("PUBLISH alerts:1 x", ":0")
		c.want("PUBLISH other x", channel)
		for _, name := range []string{"eval", "eval_ro", "evalsha", "fcall"} {
			c.want(name+" return(redis.call('get','secret')) 1 own:l", "-NOPERM User app has no permissions to run the '"+name+"' command")
		}
	}
	// In a transaction of the upstream's, too, and whatever C takes for the end of a name.
	dial(t, addr).want("ACL SETUSER app -config", "+OK")
	c.want("MULTI", "+OK")
	c.want("HGET cache:1 a", "+QUEUED")
	c.wantLarge("CONFIG in MULTI", c.do("CONFIG", "GET", "*"), "-NOPERM User app has no permissions to run the 'config' command")
	c.wantLarge("EXEC", c.do("EXEC")[:10], "-EXECABORT")
	for _, args := range [][]string{{"GET\x00a", "secret"}, {"XINFO", "STREAM\x00a", "secret"}, {"OBJECT", "ENCODING\x00", "secret"}} {
		if got := c.do(args...); !strings.HasPrefix(got, "-ERR unknown command") {
			t.Errorf("%q: %s", args, got)
		}
	}
	c.want("SUBSCRIBE other", channel)
	c.want("PSUBSCRIBE *", channel)
	c.want("SUBSCRIBE alerts:1", "*3|$9|subscribe|$8|alerts:1|:1")

	const denied = "-NOPERM User script has no permissions to run the 'eval' command"
	for rules, want := range map[string]string{"&* +@all": ":1", "&alerts:* +@all": denied, "&* +@all -flushall": denied, "&* +eval +auth": denied} {
		dial(t, addr).want("ACL SETUSER script reset on >pw ~* "+rules, "+OK")
		c := dial(t, addr)
		c.want("AUTH script pw", "+OK")
		c.want("EVAL return(1) 1 own:l", want)
	}
}

func TestPassThroughRevocation(t *testing.T) {
	testenv.Integration(t)
	_, r, addr := startBoth(t)
	admin := dial(t, addr)
	admin.want("ACL SETUSER app on >pw ~* &* +@all", "+OK")
	listener, kept, blocked, worker, queued := dial(t, addr), dial(t, addr), dial(t, addr), dial(t, addr), dial(t, addr)
	listener.want("AUTH app pw", "+OK")
	listener.want("SUBSCRIBE secret", "*3|$9|subscribe|$6|secret|:1")
	kept.want("AUTH app pw", "+OK")
	kept.want("SUBSCRIBE secret", "*3|$9|subscribe|$6|secret|:1")
	kept.want("SUBSCRIBE own", "*3|$9|subscribe|$3|own|:2")
	kept.want("UNSUBSCRIBE secret", "*3|$11|unsubscribe|$6|secret|:1")
	blocked.want("AUTH app pw", "+OK")
	blocked.raw("BLPOP secret 0\r\n")
	worker.want("AUTH app pw", "+OK")
	worker.raw("BLPOP own 0\r\n")
	queued.want("AUTH app pw", "+OK")
	queued.want("MULTI", "+OK")
	queued.want("HSET written f v", "+QUEUED")
	await := func(section, want string) {
		t.Helper()
		testenv.Until(t, want, func() error {
			if info := r.Do("INFO", section); !strings.Contains(info, want) {
				return fmt.Errorf("%s", info)
			}
			return nil
		})
	}
	await("clients", "blocked_clients:2")

	admin.want("ACL SETUSER app resetkeys ~own resetchannels &own", "+OK")
	if got := queued.do("EXEC"); !strings.HasPrefix(got, "-EXECABORT") {
		t.Errorf("EXEC: %s", got)
	}
	await("clients", "blocked_clients:1")
	await("stats", "pubsub_channels:1")
	admin.want("PUBLISH own x", ":1")
	admin.want("RPUSH own x", ":1")
	worker.wantLarge("the permitted BLPOP", worker.reply(), "*2|$3|own|$1|x")
}

// TestPassThroughUnread has a client write a whole pipeline before it reads: what it is behind stays on the upstream, and no limit of this
// node's ends the connection. Nor does a single reply above the limit.
func TestPassThroughUnread(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	_, s, addr := startWithin(t, Target(r.Addr()), Limits{OutputBytes: 16 << 20})
	const value, commands = 1 << 10, 28_000
	r.Do("SETRANGE", "k", fmt.Sprint(value-1), "x")
	r.Do("SETRANGE", "large", fmt.Sprint(24<<20-1), "x")
	c := patient(t, addr)
	for range 2 { // over a connection that clients share, and over one of its own
		r.Do("CONFIG", "RESETSTAT")
		c.raw(strings.Repeat(string(encodeCommand("GET", "k")), commands))
		testenv.Until(t, "the upstream to answer everything", func() error {
			if stats := r.Do("INFO", "commandstats"); !strings.Contains(stats, fmt.Sprintf("cmdstat_get:calls=%d,", commands)) {
				return fmt.Errorf("%s", stats)
			}
			return nil
		})
		for i := range commands {
			if got := c.reply(); len(got) != len("$1024|")+value {
				t.Fatalf("reply %d has %d bytes: %.40q", i, len(got), got)
			}
		}
		if got := c.do("GET", "large"); len(got) != len("$25165824|")+24<<20 {
			t.Fatalf("a large reply has %d bytes: %.40q", len(got), got)
		}
	}
	c = patient(t, addr)
	if got := c.do("GET", "large"); len(got) != len("$25165824|")+24<<20 {
		t.Fatalf("a large reply to a new client has %d bytes: %.40q", len(got), got)
	}
	for _, c := range s.clients.list() {
		c.replies.Kill("")
	}
	testenv.Until(t, "the memory to be given back", func() error {
		if n := s.memory.Used(); n != 0 {
			return fmt.Errorf("%d bytes", n)
		}
		return nil
	})
}

// TestPassThroughTLS logs in to a single server by TLS with a token, as a user of its own.
func TestPassThroughTLS(t *testing.T) {
	testenv.Integration(t)
	ca, cert, key := redistest.Certificates(t)
	port := redistest.FreePort(t)
	r := redistest.Start(t, "--tls-port", fmt.Sprint(port), "--tls-auth-clients", "no", "--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", ca)
	up, token := IAMTarget(fmt.Sprintf("rediss://localhost:%d", port), ca)
	if out := r.Do("ACL", "SETUSER", "app", "on", ">"+token, "~*", "&*", "+@all"); out != "OK" {
		t.Fatal(out)
	}
	_, addr := startOn(t, up)
	c := dial(t, addr)
	c.want("INCR n", ":1")
	c.want("EVAL return{KEYS[1]} 1 n", "*1|$1|n")
	c.want("XADD orders * a b", "$3|7-1")
	if list := r.Do("CLIENT", "LIST"); !strings.Contains(list, "user=app") {
		t.Errorf("connected are %s", list)
	}
}
