package compat

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// spread returns a key for each shard, and one that is in the slot of the first.
func spread(t *testing.T, shards redistest.Shards) (keys []string, same string) {
	t.Helper()
	for _, s := range shards {
		for i := 0; ; i++ {
			key := "k" + strconv.Itoa(i)
			if _, owner, _ := shards.Owner(key); owner == s {
				keys = append(keys, key)
				break
			}
		}
	}
	return keys, "{" + keys[0] + "}b"
}

// TestPassThroughCluster has a cluster of three shards beside the log: each command goes to the shard of its key.
func TestPassThroughCluster(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards := redistest.Cluster(t, 3)
	_, addr := startBeside(t, shards[0])
	c := patient(t, addr)
	keys, same := spread(t, shards)
	for i, k := range keys {
		c.want("SET "+k+" v"+strconv.Itoa(i), "+OK")
		if got := shards[i].Do("GET", k); got != "v"+strconv.Itoa(i) {
			t.Errorf("%s is %q on its shard", k, got)
		}
	}
	c.want("WAIT 1 10", ":0")
	c.want("XADD orders * a b", "$3|7-1")
	c.want("XADD "+keys[1]+"s 1-1 a b", "$3|1-1")
	c.want("DEL "+keys[1]+"s", ":1")
	c.want("MSET "+keys[0]+" 1 "+same+" 2", "+OK")
	c.want("MGET "+keys[0]+" "+keys[1], "-CROSSSLOT Keys in request don't hash to the same slot")
	c.want("DEL "+keys[0]+" orders", "-ERR the keys of this command are on two servers: those that match order* are in Tercet, others on the upstream; use one command for each server")
	c.want("EVAL return{KEYS[1],redis.call('get',KEYS[1])} 1 "+keys[2], "*2|$2|"+keys[2]+"|$2|v2")

	// A script is loaded everywhere.
	sha := strings.TrimPrefix(c.do("SCRIPT", "LOAD", "return redis.call('get',KEYS[1])"), "$40|")
	for i, k := range keys {
		c.want("EVALSHA "+sha+" 1 "+k, "$"+map[bool]string{true: "1|1", false: "2|v" + strconv.Itoa(i)}[i == 0])
	}
	shards[1].Do("SCRIPT", "FLUSH")
	c.want("SCRIPT EXISTS "+sha, "*1|:0")

	// What is about all keys is about all shards.
	for i := range 300 {
		c.want("SET many:"+strconv.Itoa(i)+" x", "+OK")
	}
	c.want("DBSIZE", ":304")
	if got := c.do("KEYS", "many:*"); !strings.HasPrefix(got, "*300|") {
		t.Errorf("KEYS: %.40s", got)
	}
	if got := c.do("RANDOMKEY"); !strings.HasPrefix(got, "$") {
		t.Errorf("RANDOMKEY: %s", got)
	}
	found := map[string]bool{}
	for cursor := "0"; ; {
		words := strings.Split(c.do("SCAN", cursor, "MATCH", "many:*", "COUNT", "7"), "|")
		cursor = words[2]
		for _, w := range words[4:] {
			if strings.HasPrefix(w, "many:") {
				found[w] = true
			}
		}
		if cursor == "0" {
			break
		}
	}
	if len(found) != 300 {
		t.Errorf("SCAN found %d of 300 keys", len(found))
	}
	c.want("SCAN x", "-ERR invalid cursor")
	c.want("SELECT 0", "+OK")
	c.want("SELECT 1", "-ERR SELECT is not allowed in cluster mode")

	// Transactions are on one slot.
	c.want("MULTI", "+OK")
	c.want("ECHO a", "+QUEUED")
	c.want("DISCARD", "+OK")
	c.want("MULTI", "+OK")
	c.want("INCR "+keys[0], "+QUEUED")
	c.want("PING", "+QUEUED")
	c.want("INCR "+same, "+QUEUED")
	c.want("EXEC", "*3|:2|+PONG|:3")
	c.want("MULTI", "+OK")
	c.want("INCR "+keys[0], "+QUEUED")
	c.want("INCR "+keys[1], "-CROSSSLOT Keys in request don't hash to the same slot")
	c.want("EXEC", "-EXECABORT Transaction discarded because of previous errors.")
	c.want("MULTI", "+OK")
	c.want("GET", "-ERR wrong number of arguments for 'get' command")
	c.want("EXEC", "-EXECABORT Transaction discarded because of previous errors.")
	c.want("MULTI", "+OK")
	c.want("SET "+keys[0]+" 5", "+QUEUED")
	c.want("XADD orders * a b", "-ERR this transaction runs on the upstream, and the command uses keys stored in Tercet: use two transactions")
	c.want("DISCARD", "+OK")
	c.want("GET "+keys[0], "$1|2")

	c.want("WATCH "+keys[0], "+OK")
	c.want("WATCH "+keys[1], "-CROSSSLOT Watched keys must be on the same shard")
	shards[0].Do("SET", keys[0], "changed")
	c.want("MULTI", "+OK")
	c.want("SET "+keys[0]+" 6", "+QUEUED")
	c.want("EXEC", "*-1")
	c.want("WATCH "+keys[0], "+OK")
	c.want("MULTI", "+OK")
	c.want("GET "+keys[0], "+QUEUED")
	c.want("EXEC", "*1|$7|changed")
	c.want("WATCH "+keys[0], "+OK")
	c.want("UNWATCH", "+OK")
	shards[0].Do("SET", keys[0], "again")
	c.want("MULTI", "+OK")
	c.want("GET "+keys[0], "+QUEUED")
	c.want("EXEC", "*1|$5|again")

	// Blocking reads and messages.
	for i, k := range keys {
		c.send("BLPOP", k+"{"+k+"}l", "0")
		shard := shards[i]
		testenv.Until(t, "the client to block", func() error {
			if !strings.Contains(shard.Do("INFO", "clients"), "blocked_clients:1") {
				return fmt.Errorf("not blocked")
			}
			return nil
		})
		shard.Do("LPUSH", k+"{"+k+"}l", "x")
		if got := c.reply(); !strings.HasSuffix(got, "|$1|x") {
			t.Errorf("BLPOP: %s", got)
		}
	}
	for _, version := range []string{"2", "3"} {
		kind := map[string]string{"2": "*", "3": ">"}[version]
		s := dial(t, addr)
		s.do("HELLO", version)
		s.want("SUBSCRIBE ch", kind+"3|$9|subscribe|$2|ch|:1")
		for _, shard := range shards {
			shard.Do("PUBLISH", "ch", "hi")
			if got := s.reply(); got != kind+"3|$7|message|$2|ch|$2|hi" {
				t.Errorf("message: %s", got)
			}
		}
		if version == "2" {
			s.want("PING", "*2|$4|pong|$0|")
			s.want("GET "+keys[1], "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context")
		} else {
			s.want("PING", "+PONG")
		}
		s.want("SUBSCRIBE", "-ERR wrong number of arguments for 'subscribe' command")
		s.want("UNSUBSCRIBE", kind+"3|$11|unsubscribe|$2|ch|:0")
		for i, k := range keys {
			s.want("SSUBSCRIBE "+k, fmt.Sprintf("%s3|$10|ssubscribe|$%d|%s|:1", kind, len(k), k))
			if got := c.do("SPUBLISH", k, "m"); got != ":1" {
				t.Errorf("SPUBLISH: %s", got)
			}
			if got, want := s.reply(), fmt.Sprintf("%s3|$8|smessage|$%d|%s|$1|m", kind, len(k), k); got != want {
				t.Errorf("message of shard %d: %s, want %s", i, got, want)
			}
			s.want("SUNSUBSCRIBE "+k, fmt.Sprintf("%s3|$12|sunsubscribe|$%d|%s|:0", kind, len(k), k))
		}
		s.want("GET "+keys[2], "$2|v2")
		s.want("EVAL return{'subscribe','a',1} 0", "*3|$9|subscribe|$1|a|:1")
	}
}

// patient is a client of a test that starts many programs.
func patient(t *testing.T, addr string) *client {
	t.Helper()
	c := dial(t, addr)
	c.nc.SetDeadline(time.Now().Add(5 * time.Minute))
	return c
}

// TestPassThroughMigration moves a slot back and forth under a pipeline: replies come in order, and nothing is lost, done
// twice or overtaken.
func TestPassThroughMigration(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards := redistest.Cluster(t, 3)
	_, addr := startBeside(t, shards[0])
	slot, from, to := shards.Owner("{t}")
	c := patient(t, addr)
	const clients, keys, rounds = 4, 8, 6
	stop := make(chan struct{})
	done := make(chan error, clients)
	for n := range clients {
		p := patient(t, addr)
		go func() {
			counts := make([]int, keys)
			batch := func() error {
				var all []byte
				var want []string
				for i := range 64 {
					k := i % keys
					name := fmt.Sprintf("{t}:%d:%d", n, k)
					switch i % 9 {
					case 8: // a transaction, which moves as a whole
						all = append(all, encodeCommand("MULTI")...)
						all = append(all, encodeCommand("INCR", name)...)
						all = append(all, encodeCommand("INCR", name)...)
						all = append(all, encodeCommand("EXEC")...)
						counts[k] += 2
						want = append(want, "+OK", "+QUEUED", "+QUEUED", fmt.Sprintf("*2|:%d|:%d", counts[k]-1, counts[k]))
					case 4:
						all = append(all, encodeCommand("EVAL", "return redis.call('incr',KEYS[1])", "1", name)...)
						counts[k]++
						want = append(want, fmt.Sprintf(":%d", counts[k]))
					default:
						all = append(all, encodeCommand("INCR", name)...)
						counts[k]++
						want = append(want, fmt.Sprintf(":%d", counts[k]))
					}
				}
				if _, err := p.nc.Write(all); err != nil {
					return err
				}
				for i, w := range want {
					got, err := readReply(p.r)
					got = strings.TrimSuffix(strings.ReplaceAll(got, "\r\n", "|"), "|")
					if err != nil {
						return err
					} else if got != w {
						return fmt.Errorf("client %d, reply %d: %s, want %s", n, i, got, w)
					}
				}
				return nil
			}
			for {
				if err := batch(); err != nil {
					done <- err
					return
				}
				select {
				case <-stop:
					done <- nil
					return
				default:
				}
			}
		}()
	}
	// A client that blocks on a list of the slot, and one that watches.
	c.send("BLPOP", "{t}list", "0")
	for range rounds {
		m := redistest.Migrate(slot, from, to)
		for m.Move(3) > 0 && len(done) == 0 {
		}
		m.Finish()
		from, to = to, from
	}
	close(stop)
	for range clients {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
	from.Do("LPUSH", "{t}list", "x")
	if got := c.reply(); got != "*2|$7|{t}list|$1|x" {
		t.Errorf("BLPOP through %d moves: %s", rounds, got)
	}
	for n := range clients {
		for k := range keys {
			name := fmt.Sprintf("{t}:%d:%d", n, k)
			if got, want := c.do("GET", name), from.Do("GET", name); !strings.HasSuffix(got, "|"+want) {
				t.Errorf("%s is %s, and %s on its shard", name, got, want)
			}
		}
	}

	// A watch does not survive a move: EXEC has to say that it does not know.
	c.want("SET {t}w 1", "+OK")
	c.want("WATCH {t}w", "+OK")
	m := redistest.Migrate(slot, from, to)
	m.Finish()
	c.want("MULTI", "+OK")
	c.want("SET {t}w 2", "+QUEUED")
	c.want("EXEC", "*-1")
	c.want("GET {t}w", "$1|1")
	c.want("WATCH {t}w", "+OK")
	c.want("MULTI", "+OK")
	c.want("SET {t}w 2", "+QUEUED")
	c.want("EXEC", "*1|+OK")
}

// hasty is an upstream whose sessions have to log in anew all the time.
type hasty struct{ Upstream }

func (h hasty) Login(ctx context.Context) ([]string, time.Duration, error) {
	args, again, err := h.Upstream.Login(ctx)
	if again <= 0 {
		return nil, 0, fmt.Errorf("a token is good for ever: %w", err)
	}
	return args, time.Nanosecond, err
}

// TestPassThroughSecureCluster has a cluster beside the log as the service runs it: TLS, shards that are told by name, and
// a user who logs in with IAM tokens, on each session anew before it is closed.
func TestPassThroughSecureCluster(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards, ca := redistest.TLSCluster(t, 3)
	up, token := IAMTarget("rediss://localhost:"+strconv.Itoa(shards[0].TLSPort), ca)
	password := func(password string) {
		for _, s := range shards {
			if out := s.Do("ACL", "SETUSER", "app", "on", "resetpass", ">"+password, "~*", "&*", "+@all"); out != "OK" {
				t.Fatal(out)
			}
		}
	}
	password(token)
	_, addr := startOn(t, hasty{up})
	c := patient(t, addr)
	keys, same := spread(t, shards)
	for i, k := range keys {
		for range 3 {
			c.want("SET "+k+" v"+strconv.Itoa(i), "+OK")
		}
		if got := shards[i].Do("GET", k); got != "v"+strconv.Itoa(i) {
			t.Errorf("%s is %q on its shard", k, got)
		}
		if list := shards[i].Do("CLIENT", "LIST"); !strings.Contains(list, "user=app") {
			t.Errorf("nobody is logged in as app at the shard of %s: %s", k, list)
		}
		if stats := shards[i].Do("INFO", "commandstats"); !strings.Contains(stats, "cmdstat_auth:calls=") || strings.Contains(stats, "cmdstat_auth:calls=1,") {
			t.Errorf("the session at the shard of %s did not log in anew", k)
		}
	}
	c.want("XADD orders * a b", "$3|7-1")
	c.want("MULTI", "+OK")
	c.want("SET "+keys[0]+" 1", "+QUEUED")
	c.want("INCR "+same, "+QUEUED")
	c.want("EXEC", "*2|+OK|:1")

	// A slot that moves is followed by name, too.
	slot, from, to := shards.Owner(keys[0])
	redistest.Migrate(slot, from, to).Finish()
	c.want("GET "+keys[0], "$1|1")

	// Who is refused hears it, without the token; the log's side goes on.
	password("another")
	d := patient(t, addr)
	if got := d.do("GET", keys[1]); !strings.Contains(got, "cannot be reached: WRONGPASS") || strings.Contains(got, "X-Amz") {
		t.Errorf("with a token that is refused: %s", got)
	}
	d.want("XADD orders * a b", "$3|7-1")
	password(token)
	d.want("GET "+keys[1], "$2|v1")
}

// TestPassThroughShardReplaced promotes a replica: the commands for its slots go there.
func TestPassThroughShardReplaced(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards := redistest.Cluster(t, 3)
	replica := shards.Replica(t, shards[1])
	_, addr := startBeside(t, shards[0])
	c := patient(t, addr)
	keys, _ := spread(t, shards)
	for _, k := range keys {
		c.want("SET "+k+" v", "+OK")
	}
	redistest.Failover(t, replica, func() {})
	shards[1].Kill()
	testenv.Until(t, "the new shard", func() error {
		for _, k := range keys {
			if got := c.do("GET", k); got != "$1|v" {
				return fmt.Errorf("%s: %s", k, got)
			}
		}
		return nil
	})
	testenv.Until(t, "all shards", func() error {
		if got := c.do("DBSIZE"); got != ":3" {
			return fmt.Errorf("%s", got)
		}
		return nil
	})
}

// TestPassThroughHeld lets a client wait at one shard and ask another for more than this node holds for it: what cannot be given out yet stays there.
func TestPassThroughHeld(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards := redistest.Cluster(t, 3)
	const limit = 8 << 20
	_, s, addr := startWithin(t, Target(shards[0].Addr()), Limits{OutputBytes: limit})
	keys, _ := spread(t, shards)
	const size, commands = 1 << 20, 40
	shards[1].Do("SETRANGE", keys[1], fmt.Sprint(size-1), "x")
	c := patient(t, addr)
	c.send("BLPOP", "{"+keys[0]+"}l", "0")
	for range commands {
		c.send("GET", keys[1])
	}
	testenv.Until(t, "replies to gather", func() error {
		for _, c := range s.clients.list() {
			behind := c.replies.Status().Behind
			if behind > limit/2 {
				return nil
			}
		}
		return fmt.Errorf("too few")
	})
	shards[0].Do("LPUSH", "{"+keys[0]+"}l", "x")
	if got := c.reply(); !strings.HasSuffix(got, "|$1|x") {
		t.Fatalf("BLPOP: %.40s", got)
	}
	for i := range commands {
		if got := c.reply(); len(got) != len("$1048576|")+size {
			t.Fatalf("reply %d has %d bytes: %.40q", i, len(got), got)
		}
	}
}
