package compat

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/upstream/proxy"
	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// oneServer is an upstream that is one server, whose answers a test gives.
type oneServer struct{ twoShards }

func (u *oneServer) KeyTable(context.Context) (map[string]UpstreamCommand, error) {
	return map[string]UpstreamCommand{"set": {Arity: -3, Keys: []UpstreamKeys{{First: 1, Step: 1, Read: true, Write: true}}, Sessionless: true}}, nil
}

func (u *oneServer) Shards(context.Context, []string) ([]UpstreamShard, error) { return nil, nil }

// renewing is an upstream whose connections have to log in anew again and again.
type renewing struct {
	Upstream
	again time.Duration
}

func (r renewing) Login(context.Context) ([]string, time.Duration, error) {
	return []string{"AUTH", "default", "any"}, r.again, nil
}

// loginsAt is how often somebody has logged in to a server.
func loginsAt(r *redistest.Server) (calls int) {
	_, after, _ := strings.Cut(r.Do("INFO", "commandstats"), "cmdstat_auth:calls=")
	_, _ = fmt.Sscan(after, &calls)
	return calls
}

// TestListenerLogin: a client that only listens stays logged in, too.
func TestListenerLogin(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	_, addr := startOn(t, renewing{Target(r.Addr()), 20 * time.Millisecond})
	c := dial(t, addr)
	c.do("HELLO", "3")
	c.want("SUBSCRIBE ch", ">3|$9|subscribe|$2|ch|:1")
	testenv.Until(t, "logins", func() error {
		if n := loginsAt(r); n < 5 {
			return fmt.Errorf("%d", n)
		}
		return nil
	})
	r.Do("PUBLISH", "ch", "hi")
	if got := c.reply(); got != ">3|$7|message|$2|ch|$2|hi" {
		t.Errorf("heard %s", got)
	}
}

func TestRESP2ListenerLogin(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	_, addr := startOn(t, renewing{Target(r.Addr()), 20 * time.Millisecond})
	proxied, direct := dial(t, addr), dial(t, r.Addr())
	same := func(commands ...string) {
		t.Helper()
		for _, command := range commands {
			proxied.want(command, direct.do(strings.Fields(command)...))
		}
	}
	for range 2 {
		same("SUBSCRIBE ch", "PSUBSCRIBE p*", "PING", "PING text")
		before := loginsAt(r)
		testenv.Eventually(t, "logins", func() bool { return loginsAt(r) > before+2 })
		for _, channel := range []string{"ch", "pattern"} {
			r.Do("PUBLISH", channel, "hi")
			if got, want := proxied.reply(), direct.reply(); got != want {
				t.Errorf("heard %s, want %s", got, want)
			}
		}
		same("UNSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE p*", "PING", "GET missing", "HGETALL missing")
	}
}

// TestSharedLogin: a shared connection logs in anew between the commands of its clients, and nobody is given the reply.
func TestSharedLogin(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	_, addr := startOn(t, renewing{Target(r.Addr()), time.Nanosecond})
	for range 2 * proxy.RelayCount {
		c := dial(t, addr)
		for i := range 5 {
			c.want(fmt.Sprintf("SET k %d", i), "+OK")
			c.want("GET k", "$1|"+fmt.Sprint(i))
		}
	}
	if n := loginsAt(r); n < 2*proxy.RelayCount*5 {
		t.Errorf("%d logins", n)
	}
}

// locked is an upstream that refuses all new logins on a live connection.
type locked struct {
	Upstream
	logins atomic.Int32
}

func (l *locked) Login(context.Context) ([]string, time.Duration, error) {
	if l.logins.Add(1) == 1 {
		return nil, time.Nanosecond, nil // of the connection itself
	}
	return []string{"AUTH", "nobody", "any"}, 10 * time.Hour, nil
}

// TestRefusedLogin: whoever is refused a new login tries again soon, instead of losing the connection when the last one is over.
func TestRefusedLogin(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	s, addr := start(t, Options{Upstream: &locked{Upstream: Target(r.Addr())}, UpstreamKeep: []string{"order*"}})
	c := dial(t, addr)
	c.want("SET k v", "+OK")
	testenv.Until(t, "the shared connection to know", func() error {
		for _, r := range s.upstream.Pool.Relays() {
			if r.Conn != nil && r.NextLogin <= proxy.LoginRetry {
				return nil
			}
		}
		return errors.New("no shared connection will log in again soon")
	})
	c.want("SET k w", "+OK")
}

// awaitShared waits until n commands are on their way over shared connections.
func awaitShared(t *testing.T, s *Server, n int) {
	t.Helper()
	testenv.Until(t, "the commands on their way", func() error {
		have := 0
		for _, r := range s.upstream.Pool.Relays() {
			have += r.Waiting
		}
		if have != n {
			return fmt.Errorf("%d, want %d", have, n)
		}
		return nil
	})
}

// TestSharedLoss breaks the shared connections while commands of several clients are on their way. Each hears of each of its
// commands what became of it, and the next ones go over new connections.
func TestSharedLoss(t *testing.T) {
	up := &oneServer{twoShards{asked: make(chan shardCommand, 16), over: t.Context().Done()}}
	s, addr := start(t, Options{Upstream: up, UpstreamKeep: []string{"order*"}, Limits: Limits{UpstreamSilence: time.Hour}})
	const each = 3
	clients := make([]*client, 2*proxy.RelayCount)
	for i := range clients {
		clients[i] = dial(t, addr)
		for range each {
			clients[i].send("SET", "k", fmt.Sprint(i))
		}
	}
	awaitShared(t, s, each*len(clients))
	for range proxy.RelayCount {
		(<-up.asked).answer <- "+OK"
	}
	for range proxy.RelayCount {
		(<-up.asked).answer <- ""
	}
	done := 0
	for i, c := range clients {
		lost := false
		for range each {
			switch got := c.reply(); {
			case got == "+OK" && !lost:
				done++
			case got == "-ERR the connection to the upstream broke, the outcome is unknown":
				lost = true
			default:
				t.Errorf("client %d hears %s", i, got)
			}
		}
	}
	if done != proxy.RelayCount {
		t.Errorf("%d commands succeeded, want %d", done, proxy.RelayCount)
	}
	for _, c := range clients {
		c.send("SET", "k", "again")
		(<-up.asked).answer <- "+OK"
		if got := c.reply(); got != "+OK" {
			t.Errorf("afterwards: %s", got)
		}
	}
	// A server that does not lead any more is left: its name leads to another one.
	n := clients[0].number(t, s) % proxy.RelayCount
	old := s.upstream.Pool.Relays()[n].Conn
	clients[0].send("SET", "k", "refused")
	(<-up.asked).answer <- "-READONLY You can't write against a read only replica."
	if got := clients[0].reply(); !strings.HasPrefix(got, "-READONLY") {
		t.Errorf("from a replica: %s", got)
	}
	clients[0].send("SET", "k", "taken")
	(<-up.asked).answer <- "+OK"
	if got := clients[0].reply(); got != "+OK" {
		t.Errorf("after the replica: %s", got)
	}
	if s.upstream.Pool.Relays()[n].Conn == old {
		t.Error("the connection to the replica is still used")
	}
}

// number is the client's id.
func (c *client) number(t *testing.T, s *Server) uint64 {
	t.Helper()
	for _, other := range s.clients.list() {
		if other.nc.RemoteAddr().String() == c.nc.LocalAddr().String() {
			return other.id
		}
	}
	t.Fatal("the server does not know the client")
	return 0
}

// TestSharedOrder has many clients write over shared connections, go to the log in between, and change to a session of their
// own: every one gets the replies to its own commands, in their order.
func TestSharedOrder(t *testing.T) {
	testenv.Integration(t)
	_, r, addr := startBoth(t)
	const clients, rounds = 20, 60
	var wg sync.WaitGroup
	for i := range clients {
		c := dial(t, addr)
		wg.Go(func() {
			key := fmt.Sprintf("k%d", i)
			want, n := []string(nil), 0
			var all []byte
			say := func(reply string, words ...string) {
				all = append(all, encodeCommand(words...)...)
				want = append(want, reply)
			}
			for round := range rounds {
				for range round % 7 {
					n++
					say(fmt.Sprintf(":%d", n), "INCR", key)
				}
				switch {
				case round%5 == 0:
					say("$3|7-1", "XADD", "orders", "*", "a", "b")
				case round%5 == 1:
					say("$1|x", "ECHO", "x")
				case round%5 == 2:
					say("-WRONGTYPE Operation against a key holding the wrong kind of value", "LPUSH", key, "x")
				case round > rounds/2 && i%4 < 2:
					say("+OK", "MULTI")
					say("+QUEUED", "INCR", key)
					n++
					say(fmt.Sprintf("*1|:%d", n), "EXEC")
				}
			}
			go c.nc.Write(all)
			for at, w := range want {
				if got := c.reply(); got != w {
					t.Errorf("client %d, reply %d: %s, want %s", i, at, got, w)
					return
				}
			}
		})
	}
	wg.Wait()
	testenv.Until(t, "sessions for half of the clients", func() error {
		// The one that asks is counted, too.
		if _, got, _ := strings.Cut(r.Do("INFO", "clients"), "connected_clients:"); strings.Fields(got)[0] != fmt.Sprint(clients/2+proxy.RelayCount+1) {
			return fmt.Errorf("connected clients: %.10s", got)
		}
		return nil
	})
}

// TestSharedLargeReplies has clients that read nothing ask for large values: others are answered all the same, and what was
// asked for arrives whole.
func TestSharedLargeReplies(t *testing.T) {
	testenv.Integration(t)
	_, r, addr := startBoth(t)
	value := strings.Repeat("\x00", 1<<20) + "x"
	r.Do("SETRANGE", "large", fmt.Sprint(1<<20), "x")
	const asked = 16
	var slow, quick []*client
	for range 2 * proxy.RelayCount {
		slow, quick = append(slow, dial(t, addr)), append(quick, dial(t, addr))
	}
	for _, c := range slow {
		for range asked {
			c.send("GET", "large")
			c.send("STRLEN", "large")
		}
	}
	for i := range 200 {
		for _, c := range quick {
			c.want("SET small "+fmt.Sprint(i), "+OK")
		}
	}
	for i, c := range slow {
		for range asked {
			if got := c.reply(); got != fmt.Sprintf("$%d|%s", len(value), value) {
				t.Fatalf("client %d: %d bytes, want %d", i, len(got), len(value))
			}
			if got := c.reply(); got != fmt.Sprintf(":%d", len(value)) {
				t.Fatalf("client %d, behind the large reply: %.40s", i, got)
			}
		}
	}
}

// TestSharedMachineLost loses the primary's machine, whose connections stay open and say nothing more, and promotes its replica: commands over the
// connections that clients share go there, also those of clients that were connected before.
func TestSharedMachineLost(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	primary := redistest.Start(t)
	replica := redistest.Replica(t, primary)
	name := faultproxy.New(t, primary.Addr())
	_, _, addr := startWithin(t, Target(name.Addr()), Limits{})
	old := patient(t, addr)
	old.want("INCR n", ":1")
	testenv.Until(t, "the replica", func() error {
		if got := replica.Do("GET", "n"); got != "1" {
			return fmt.Errorf("%q", got)
		}
		return nil
	})
	name.Lose()
	redistest.Promote(t, name, primary, replica)
	old.want("GET n", "-ERR the connection to the upstream broke, the outcome is unknown")
	for _, c := range []*client{old, patient(t, addr)} {
		testenv.Until(t, "the new primary", func() error {
			if got := c.do("GET", "n"); got != "$1|1" {
				return fmt.Errorf("%s", got)
			}
			return nil
		})
		c.want("SET n 1", "+OK")
	}
}

// named is an upstream whose name leads to another server one day.
type named struct {
	Upstream
	at atomic.Pointer[Upstream]
}

func (n *named) Session(ctx context.Context, addr string, version, database int) (net.Conn, error) {
	return (*n.at.Load()).Session(ctx, addr, version, database)
}

// TestTransactionsAfterFailover: the server that was the primary goes on as a replica and keeps its connections. Clients that only write in
// transactions reach the new one all the same.
func TestTransactionsAfterFailover(t *testing.T) {
	testenv.Integration(t)
	first, second := redistest.Start(t), redistest.Start(t)
	up := &named{Upstream: Target(first.Addr())}
	up.at.Store(&up.Upstream)
	_, addr := startOn(t, up)
	c := dial(t, addr)
	write := func(value string) string {
		c.want("MULTI", "+OK")
		c.want("SET k "+value, "+QUEUED")
		return c.do("EXEC")
	}
	if got := write("1"); got != "*1|+OK" {
		t.Fatal(got)
	}
	first.Do("REPLICAOF", "127.0.0.1", strconv.Itoa(second.Port))
	next := Target(second.Addr())
	up.at.Store(&next)
	write("2") // it is refused, or finds the connection closed
	testenv.Until(t, "the new primary", func() error {
		if got := write("3"); got != "*1|+OK" {
			return errors.New(got)
		}
		return nil
	})
	if got := second.Do("GET", "k"); got != "3" {
		t.Errorf("the new primary has %q", got)
	}
}
