package gateway

import (
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server"
)

// TestFailover publishes and consumes while a replica is promoted: with WAIT for the replica nothing that was
// acknowledged is lost, and the gateway finds the new primary behind the same name.
func TestFailover(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for _, how := range []string{"the primary dies", "the primary becomes a replica", "the network is cut", "the primary's machine is lost"} {
		t.Run(how, func(t *testing.T) {
			first := redistest.Start(t)
			second := redistest.Start(t, "--replicaof", "127.0.0.1 "+strconv.Itoa(first.Port))
			testenv.Until(t, "the replica", func() error {
				if !strings.Contains(first.Do("INFO", "replication"), "connected_slaves:1") {
					return fmt.Errorf("not connected")
				}
				return nil
			})
			e := faultproxy.New(t, first.Addr())
			a := open(t, Options{Target: Target{Addr: e.Addr(), Mode: Single, timeout: responseTimeout}, Durability: Durability{Replicas: 1, Timeout: time.Second}, Require: Level{rankReplicas, 1}})

			ctx, stop := context.WithCancel(t.Context())
			var mu sync.Mutex
			acked := make(map[string]bool)
			outcomes := make(map[int]int)
			var confirmed atomic.Int64
			var wg sync.WaitGroup
			for p := range 4 {
				wg.Go(func() {
					for i := 0; ctx.Err() == nil; i++ {
						body := fmt.Sprintf("%d-%d", p, i)
						r, err := a.try(ctx, "POST", "/api/v3/topic/t", body)
						if err != nil {
							continue
						}
						mu.Lock()
						outcomes[r.status]++
						if r.status == 201 {
							acked[body] = true
							confirmed.Add(1)
						}
						mu.Unlock()
					}
				})
			}
			more := func(n int64) {
				t.Helper()
				from := confirmed.Load()
				testenv.Until(t, "more publishes", func() error {
					if got := confirmed.Load() - from; got < n {
						return fmt.Errorf("%d so far; outcomes %v", got, func() map[int]int {
							mu.Lock()
							defer mu.Unlock()
							m := map[int]int{}
							maps.Copy(m, outcomes)
							return m
						}())
					}
					return nil
				})
			}
			more(200)
			addr := second.Addr()
			switch how {
			case "the primary dies":
				first.Kill()
				second.Do("REPLICAOF", "NO", "ONE")
				e.Lead(addr)
				// A third server takes the replica's place, or WAIT would never be satisfied again.
				redistest.Start(t, "--replicaof", "127.0.0.1 "+strconv.Itoa(second.Port))
			case "the primary becomes a replica":
				first.Do("CLIENT", "PAUSE", "300", "WRITE")
				time300 := time.NewTimer(50 * time.Millisecond) // what was written before is on its way
				<-time300.C
				second.Do("REPLICAOF", "NO", "ONE")
				e.Lead(addr)
				first.Do("REPLICAOF", "127.0.0.1", strconv.Itoa(second.Port))
			case "the network is cut":
				e.Cut()
			case "the primary's machine is lost": // connections stay open, and nothing answers on them
				e.Lose()
				first.Kill()
				second.Do("REPLICAOF", "NO", "ONE")
				e.Lead(addr)
				redistest.Start(t, "--replicaof", "127.0.0.1 "+strconv.Itoa(second.Port))
			}
			more(200)
			stop()
			wg.Wait()
			t.Logf("outcomes by status: %v", outcomes)

			found := make(map[string]int)
			empty := 0
			for empty < 3 {
				ms := a.receive("t", "g", "Vqs-Max-Messages", "10")
				if len(ms) == 0 {
					empty++
				}
				for _, m := range ms {
					found[string(m.Body)]++
					a.ack(204, "t", "g", m.Receipt)
				}
			}
			for body := range acked {
				if found[body] == 0 {
					t.Errorf("message %s was acknowledged and is lost", body)
				}
			}
			for body, n := range found {
				if n > 1 {
					t.Errorf("message %s is there %d times", body, n)
				}
			}
			t.Logf("%d acknowledged, %d found", len(acked), len(found))
		})
	}
}

// TestSilentConnection drops all traffic once the server has received a publish. One with an idempotency key is retried within its request,
// and the outcome of any other is unknown. A connection lost any earlier may leave the publish unsent, and then it is safe to retry too.
func TestSilentConnection(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	const body = "loses the connection"
	for _, c := range []struct {
		name    string
		headers []string
		want    []string
	}{
		{"with a key", []string{"Vqs-Idempotency-Key", "k"}, []string{"messageId"}},
		{"without a key", nil, []string{"outcome_unknown", "broke"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			var toLose atomic.Pointer[faultproxy.Proxy]
			f := newFront(t, redistest.Start(t).Addr(), func(_ net.Conn, args []string) []string {
				if strings.Contains(strings.Join(args, " "), body) {
					if e := toLose.Swap(nil); e != nil {
						e.Lose()
					}
				}
				return args
			})
			e := faultproxy.New(t, f.Addr())
			toLose.Store(e)
			front := server.Options{Limits: server.Limits{RequestTimeout: time.Minute}}
			a := openServer(t, Options{Target: Target{Addr: e.Addr(), Mode: Single, timeout: responseTimeout}}, front, contact.Options{})
			a.send("t", "x")
			got, err := a.try(t.Context(), "POST", "/api/v3/topic/t", body, c.headers...)
			if err != nil || toLose.Load() != nil {
				t.Fatalf("error %v; the connection was lost: %t", err, toLose.Load() == nil)
			}
			for _, want := range c.want {
				if !strings.Contains(got.body, want) || (got.status == 201) != (c.headers != nil) {
					t.Errorf("%d %s, want %q", got.status, got.body, want)
				}
			}
			// After an unknown outcome the client is replaced in the background, so this may still meet a lost connection.
			a.send("t", "after", "Vqs-Idempotency-Key", "after")
		})
	}
}

// TestBusy has other programs keep the server, by a script or by their connections: requests are held until they are done.
func TestBusy(t *testing.T) {
	testenv.Integration(t)
	var busy atomic.Int64
	var refusal atomic.Value
	f := newFront(t, redistest.Start(t).Addr(), func(_ net.Conn, args []string) []string {
		if (args[0] == "XADD" || runsScript(args)) && busy.Add(-1) >= 0 {
			return []string{"EVAL", "return redis.error_reply('" + refusal.Load().(string) + "')", "0"}
		}
		return args
	})
	a := open(t, Options{Target: Target{Addr: f.Addr(), Mode: Single}})
	for _, text := range []string{"BUSY Valkey is busy running a script.", "ERR max number of clients reached"} {
		refusal.Store(text)
		busy.Store(2)
		a.send("t", "x")
		busy.Store(2)
		a.one("t", "g", "x")
	}
}

// TestLostLease has a failover take a lease back. The message is given to somebody else then, and the receipt of the lease
// that is lost settles nothing, although both are of a first delivery.
func TestLostLease(t *testing.T) {
	testenv.Integration(t)
	first := redistest.Start(t)
	second := redistest.Replica(t, first)
	e := faultproxy.New(t, first.Addr())
	gates := []*api{open(t, Options{Target: Target{Addr: e.Addr(), Mode: Single}}), open(t, Options{Target: Target{Addr: e.Addr(), Mode: Single}})}
	gates[0].send("t", "x")
	testenv.Until(t, "the message at the replica", func() error {
		if n := second.Do("XLEN", "t"); n != "1" {
			return fmt.Errorf("%s entries", n)
		}
		return nil
	})
	second.Do("REPLICAOF", "NO", "ONE") // what happens at the primary from now on is lost
	lost := gates[0].one("t", "g", "x")
	e.Lead(second.Addr())
	e.Cut()
	var held []message
	testenv.Until(t, "the message from the new primary", func() error {
		r := gates[1].call("POST", "/api/v3/topic/t/consumer/g", "", "Accept", ndjson)
		if r.status != 200 {
			return fmt.Errorf("%d %s", r.status, r.body)
		}
		held = parse(t, r)
		return nil
	})
	for _, method := range []string{"PATCH", "DELETE"} {
		var r answer
		testenv.Until(t, "an answer about the lease that is lost", func() error {
			r = gates[0].call(method, "/api/v3/topic/t/consumer/g/lease/"+lost.Receipt, `{"visibilityTimeoutSeconds":60}`)
			if r.status >= 500 {
				return fmt.Errorf("%d %s", r.status, r.body)
			}
			return nil
		})
		if r.status != 409 || !strings.Contains(r.body, "not_holder") {
			t.Errorf("%s with the receipt of a lease that is lost: %d %s", method, r.status, r.body)
		}
	}
	gates[1].ack(204, "t", "g", held[0].Receipt)
}

// TestLeasesThroughFailovers has consumers of two gateways work on one group, many of them too slowly, while primaries are
// killed and replicas promoted that may be behind. Once somebody else was given a message, no earlier receipt settles it.
func TestLeasesThroughFailovers(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	seed := testenv.Seed(t)
	primary := redistest.Start(t)
	replica := redistest.Replica(t, primary)
	e := faultproxy.New(t, primary.Addr())
	gates := []*api{open(t, Options{Target: Target{Addr: e.Addr(), Mode: Single}}), open(t, Options{Target: Target{Addr: e.Addr(), Mode: Single}})}
	type lease struct{ granted, settled time.Time } // when the grant was heard of; when an acknowledgement set out that was taken
	var mu sync.Mutex
	leases := make(map[string][]*lease)
	var settled, again atomic.Int64
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var wg sync.WaitGroup
	for i := range 8 {
		a, other := gates[i%2], gates[(i+1)%2]
		rnd := rand.New(rand.NewPCG(seed, uint64(i)))
		wg.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				if rnd.IntN(2) == 0 { // new messages go first: with one each round nobody would be given any other
					_, _ = a.try(ctx, "POST", "/api/v3/topic/t", fmt.Sprintf("%d-%d", i, n)) // some are lost with their primary
				}
				asked := time.Now()
				got, err := a.try(ctx, "POST", "/api/v3/topic/t/consumer/g", "", "Accept", ndjson, "Vqs-Max-Messages", "2", "Vqs-Visibility-Timeout-Seconds", "1")
				if err != nil || got.status != 200 || time.Since(asked) > time.Second { // the leases may be over
					continue
				}
				l := &lease{granted: time.Now()}
				m := parse(t, got)[0] // the second one is left to run out
				mu.Lock()
				leases[m.ID] = append(leases[m.ID], l)
				if len(leases[m.ID]) > 1 {
					again.Add(1)
				}
				mu.Unlock()
				if rnd.IntN(4) == 0 {
					work := time.NewTimer(time.Duration(500+rnd.IntN(1500)) * time.Millisecond)
					select {
					case <-work.C:
					case <-ctx.Done():
					}
				}
				sent := time.Now()
				if r, err := other.try(ctx, "DELETE", "/api/v3/topic/t/consumer/g/lease/"+m.Receipt, ""); err == nil && r.status == 204 {
					mu.Lock()
					l.settled = sent
					mu.Unlock()
					settled.Add(1)
				}
			}
		})
	}
	for range 3 {
		acks, twice := settled.Load()+100, again.Load()+5
		testenv.Until(t, "more acknowledgements, and messages given out again", func() error {
			if n, m := settled.Load(), again.Load(); n < acks || m < twice {
				return fmt.Errorf("%d of %d, %d of %d", n, acks, m, twice)
			}
			return nil
		})
		primary, replica = replica, redistest.Promote(t, e, primary, replica)
	}
	stop()
	wg.Wait()
	for id, ls := range leases {
		for _, a := range ls {
			for _, b := range ls {
				if a.granted.Before(b.granted) && a.settled.After(b.granted) {
					t.Errorf("message %s: settled at %v by a lease of %v, though another was granted at %v", id, a.settled, a.granted, b.granted)
				}
			}
		}
	}
	t.Logf("%d messages, %d acknowledgements, %d deliveries again", len(leases), settled.Load(), again.Load())
}

// TestClusterFailover publishes with a wait for a replica while that replica takes over from its primary, and while the
// topic's slot moves to another shard: the connections that wait are the gateway's own to lead anew.
func TestClusterFailover(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards := redistest.Cluster(t, 2)
	slot, owner, other := shards.Owner("t")
	replica := shards.Replica(t, owner)
	durability := Durability{Replicas: 1, Timeout: time.Minute}
	if r, err := Probe(t.Context(), Target{Addr: owner.Addr()}, durability, Reading{}); err != nil || r.Replicas != 0 || !strings.Contains(strings.Join(r.Remarks, " "), "connected replicas 0") {
		t.Errorf("a shard without a replica: %+v, %v", r, err)
	}
	shards.Replica(t, other)
	a := open(t, Options{Target: Target{Addr: owner.Addr()}, Durability: durability})
	sent := 0
	send := func(count int) {
		t.Helper()
		for range count {
			a.send("t", strconv.Itoa(sent))
			sent++
		}
	}
	send(20)
	redistest.Failover(t, replica, func() { send(1) })
	send(20)
	migration := redistest.Migrate(slot, replica, other)
	send(5)
	migration.Finish()
	send(20)
	if n := other.Do("XLEN", "t"); n != strconv.Itoa(sent) {
		t.Errorf("%s of %d messages are on the shard that has the slot", n, sent)
	}

	// A gateway that starts now has the topics of the other shards to serve.
	other.Kill()
	if r, err := Probe(t.Context(), Target{Addr: replica.Addr()}, durability, Reading{}); err != nil || len(r.Problems) > 0 {
		t.Errorf("a shard is away: %+v, %v", r, err)
	}
	// One that runs leaves its connections to them as they are.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var clients []*clientRef
	_ = a.g.up.call(ctx, false, func(c valkey.Client) error {
		clients = append(clients, a.g.up.current.Load())
		if len(clients) == 7 {
			cancel()
		}
		return c.Do(ctx, c.B().Xlen().Key("t").Build()).Error()
	})
	if last := len(clients) - 1; last > 2 && clients[2] != clients[last] { // the first attempts may have replaced one that was old
		t.Error("the client was replaced again and again while one shard was away")
	}
}

// TestNoSlot has the client know nobody who serves a slot, as it does until a failed shard has a new primary: requests are held.
func TestNoSlot(t *testing.T) {
	u := &Upstream{log: hclog.NewNullLogger()}
	u.current.Store(&clientRef{since: time.Now()})
	tries := 0
	err := u.call(t.Context(), false, func(valkey.Client) error {
		tries++
		if tries == 1 {
			return valkey.ErrNoSlot
		}
		return nil
	})
	if err != nil || tries != 2 {
		t.Errorf("%d attempts, %v", tries, err)
	}
}

// TestCluster runs on three shards and moves a slot while messages pass.
func TestCluster(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	nodes := redistest.Cluster(t, 3)
	a := open(t, Options{Target: Target{Addr: nodes[0].Addr()}})
	if got := a.g.Report().Mode; got != Cluster {
		t.Fatalf("mode %s", got)
	}
	for i := range 30 {
		topic := "t" + strconv.Itoa(i)
		a.send(topic, "x", "Vqs-Idempotency-Key", "k")
		a.ack(204, topic, "g", a.one(topic, "g", "x").Receipt)
	}

	slot, from, to := nodes.Owner("t")
	sent := 0
	send := func(count int) {
		for range count {
			a.send("t", strconv.Itoa(sent))
			sent++
		}
	}
	send(50)
	migration := redistest.Migrate(slot, from, to)
	send(20)
	// While the topic's keys are on their way, some here and some there, scripts have to wait for the rest.
	held := make(chan message, 1)
	go func() { held <- a.one("t", "g", "0") }()
	migration.Finish()
	send(30)
	a.ack(204, "t", "g", (<-held).Receipt)
	found := map[string]bool{"0": true}
	for {
		ms := a.receive("t", "g", "Vqs-Max-Messages", "10")
		if len(ms) == 0 {
			break
		}
		for _, m := range ms {
			found[string(m.Body)] = true
			a.ack(204, "t", "g", m.Receipt)
		}
	}
	if len(found) != sent {
		t.Errorf("%d of %d messages arrived", len(found), sent)
	}
}

// TestIdleConnectionsClosed has the server close all connections between requests, as its idle timeout or a failover does.
func TestIdleConnectionsClosed(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	for name, durability := range map[string]Durability{"shared connections": {}, "a batcher": {Replicas: 1, Timeout: 30 * time.Second}} {
		t.Run(name, func(t *testing.T) {
			r := redistest.Start(t)
			if durability.Replicas > 0 {
				redistest.Replica(t, r)
			}
			a := open(t, Options{Target: Target{Addr: r.Addr(), Mode: Single}, Durability: durability})
			for range 2 {
				a.send("t", "x")
				r.Do("CLIENT", "KILL", "TYPE", "normal")
				m := a.one("t", "g", "x")
				r.Do("CLIENT", "KILL", "TYPE", "normal")
				a.ack(204, "t", "g", m.Receipt)
				r.Do("CLIENT", "KILL", "TYPE", "normal")
			}
		})
	}
}

// TestRestart kills a server with an append-only file under a running gateway, and starts it again where it was. Requests that came meanwhile are
// carried out, and leases and messages are as they were.
func TestRestart(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	r := redistest.Start(t, "--appendonly", "yes", "--appendfsync", "always")
	a := open(t, Options{Target: Target{Addr: r.Addr(), Mode: Single}})
	a.send("t", "leased")
	a.send("t", "waiting")
	a.send("t", "delayed", "Vqs-Delay-Seconds", "1")
	m := a.one("t", "g", "leased")
	waited := make(chan answer, 1)
	go func() {
		r, err := a.try(t.Context(), "POST", "/api/v3/topic/other/consumer/g", "", "Accept", ndjson, "Tercet-Wait-Seconds", "60")
		if err != nil {
			t.Error(err)
		}
		waited <- r
	}()
	testenv.Until(t, "the receive to wait", func() error {
		if !strings.Contains(r.Do("CLIENT", "LIST"), "cmd=xread") {
			return fmt.Errorf("no blocked client")
		}
		return nil
	})
	r.Kill()
	sent := make(chan answer, 1)
	go func() {
		r, err := a.try(t.Context(), "POST", "/api/v3/topic/t", "meanwhile", "Vqs-Idempotency-Key", "k")
		if err != nil {
			t.Error(err)
		}
		sent <- r
	}()
	r.Run()
	if got := <-sent; got.status != 201 {
		t.Errorf("a publish while the server was away: %d %s", got.status, got.body)
	}
	a.ack(204, "t", "g", m.Receipt)
	for range 3 {
		ms := a.receive("t", "g", "Tercet-Wait-Seconds", "60")
		if len(ms) != 1 || ms[0].Count != 1 {
			t.Fatalf("received %+v", ms)
		}
		a.ack(204, "t", "g", ms[0].Receipt)
	}
	a.none("t", "g")
	a.send("other", "x")
	if ms := parse(t, <-waited); len(ms) != 1 || string(ms[0].Body) != "x" {
		t.Errorf("a receive that waited all the time was given %+v", ms)
	}
}

// TestClusterQueue goes through what scripts do in cluster mode, where the keys of a topic are in one slot, for topics on all shards.
func TestClusterQueue(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	nodes := redistest.Cluster(t, 3)
	a := open(t, Options{Target: Target{Addr: nodes[0].Addr()}, MaxDeliveries: 2, Park: settings.On})
	shards := map[*redistest.Server]bool{}
	for i := 0; len(shards) < len(nodes); i++ {
		topic := "t" + strconv.Itoa(i)
		_, owner, _ := nodes.Owner(topic)
		if shards[owner] {
			continue
		}
		shards[owner] = true
		t.Run(topic, func(t *testing.T) {
			a := a.in(t)
			// By ID, extended, and a duplicate of it.
			id := a.send(topic, "id", "Vqs-Idempotency-Key", "k")
			m := parse(t, a.status(200, a.byID(topic, "g", id)))[0]
			a.extend(200, topic, "g", m.Receipt, 600)
			a.status(409, a.byID(topic, "g", a.send(topic, "id", "Vqs-Idempotency-Key", "k")))
			a.ack(204, topic, "g", m.Receipt)
			a.status(410, a.byID(topic, "g", id))
			// Deployments.
			a.send(topic, "old", "Vqs-Deployment-Id", "a")
			a.none(topic, "g", "Vqs-Deployment-Id", "b")
			a.ack(204, topic, "g", a.one(topic, "g", "old", "Vqs-Deployment-Id", "a").Receipt)
			// A wait that a delayed message ends.
			m = a.later(topic, "g", "late", func() { a.send(topic, "late", "Vqs-Delay-Seconds", "1") })
			// Dead letters.
			a.extend(200, topic, "g", m.Receipt, 0)
			a.extend(200, topic, "g", a.one(topic, "g", "late").Receipt, 0)
			parked := "/v1/topics/" + topic + "/groups/g/parked"
			if got := a.status(200, a.call("GET", parked, "")); strings.Count(got.body, `"messageId"`) != 1 {
				t.Errorf("dead letters: %s", got.body)
			}
			a.status(200, a.call("POST", parked+"/redrive", `{"all":true}`, "Content-Type", "application/json"))
			a.ack(204, topic, "g", a.one(topic, "g", "late").Receipt)
			// What expires is removed by whoever comes first.
			a.sweep(topic)
		})
	}
}

// openPatiently opens a gateway that waits for its upstream, and delivers how that went.
func openPatiently(t *testing.T, r *redistest.Server) <-chan error {
	opened := make(chan error, 1)
	go func() {
		g, err := Open(t.Context(), Options{Target: Target{Addr: r.Addr(), Mode: Single}, Patience: time.Hour})
		if err == nil {
			g.Close()
		}
		opened <- err
	}()
	return opened
}

// TestPatience starts a gateway while nobody serves at the upstream's address, and while nobody ever will.
func TestPatience(t *testing.T) {
	testenv.Integration(t)
	r := redistest.New(t)
	l, err := net.Listen("tcp", r.Addr())
	if err != nil {
		t.Fatal(err)
	}
	opened := openPatiently(t, r)
	c, err := l.Accept() // it has tried
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	c.Close()
	r.Run()
	t.Cleanup(r.Kill)
	if err := <-opened; err != nil {
		t.Errorf("a gateway that was started before its upstream: %v", err)
	}
	r.Kill()
	if _, err := Open(t.Context(), Options{Target: Target{Addr: r.Addr(), Mode: Single}, Patience: time.Millisecond}); !Unreachable(err) {
		t.Errorf("without an upstream: %v", err)
	}
}

// TestPatienceWithReplica starts a gateway while the upstream's name still leads to a replica.
func TestPatienceWithReplica(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Replica(t, redistest.Start(t))
	if _, err := Open(t.Context(), Options{Target: Target{Addr: r.Addr(), Mode: Single}, Patience: time.Millisecond}); err == nil || !strings.Contains(err.Error(), "use the primary endpoint") {
		t.Errorf("a replica that stays one: %v", err)
	}
	r.Do("CONFIG", "RESETSTAT")
	opened := openPatiently(t, r)
	testenv.Until(t, "the gateway to try", func() error {
		if !strings.Contains(r.Do("INFO", "errorstats"), "READONLY") {
			return fmt.Errorf("nothing was refused")
		}
		return nil
	})
	r.Do("REPLICAOF", "NO", "ONE")
	if err := <-opened; err != nil {
		t.Error(err)
	}
}

// TestTLSAndUsers connects by TLS with a CA of its own as an ACL user, whose password then changes.
func TestTLSAndUsers(t *testing.T) {
	testenv.Integration(t)
	ca, cert, key := redistest.Certificates(t)
	r := redistest.New(t, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", ca, "--tls-auth-clients", "no",
		"--user", "default", "off", "--user", "app", "on", ">secret", "~*", "&*", "+@all")
	r.TLS = true
	r.Run()
	t.Cleanup(r.Kill)
	url := fmt.Sprintf("rediss://app:secret@localhost:%d", r.Port)
	target, err := ParseTarget(url, ca)
	if err != nil {
		t.Fatal(err)
	}
	a := open(t, Options{Target: target})
	a.send("t", "x")
	a.one("t", "g", "x")
	if s := target.String(); strings.Contains(s, "secret") {
		t.Errorf("the password is shown: %s", s)
	}
	// Without the CA, and with another name than the certificate's, nothing is sent.
	for _, bad := range []struct{ url, ca, says string }{
		{url, "", "with --upstream-ca"}, {strings.Replace(url, "localhost", "127.0.0.1", 1), ca, "use the endpoint's name"},
		{strings.Replace(url, "secret", "wrong", 1), ca, "check the user and password"},
		{strings.Replace(url, "rediss", "redis", 1), "", "write rediss://"}, {"redis://localhost:1", "", "check the address and port"},
	} {
		target, err := ParseTarget(bad.url, bad.ca)
		if err != nil {
			t.Fatal(err)
		}
		if g, err := Open(t.Context(), Options{Target: target}); err == nil {
			g.Close()
			t.Errorf("connected to %s", bad.url)
		} else if !strings.Contains(err.Error(), bad.says) {
			t.Errorf("%s: %v, which does not say %q", bad.url, err, bad.says)
		}
	}
}

// TestUnheard has somebody take connections and end them before a word, as what stands before a server that is away does. Nothing was asked of them.
func TestUnheard(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = c.Read(make([]byte, 1024))
			c.Close()
		}
	}()
	for _, secure := range []*tls.Config{nil, {ServerName: "localhost", MinVersion: tls.VersionTLS12}} {
		if _, err := (Target{Addr: l.Addr().String(), Mode: Single, TLS: secure}).Dial(); !neverSent(err) || !Unreachable(err) {
			t.Errorf("with TLS %v: %v", secure != nil, err)
		}
	}
}

// TestAdvice addresses a server in ways that are not its own.
func TestAdvice(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	if _, err := (Target{Addr: r.Addr(), Mode: Cluster}).Dial(); err == nil || !strings.Contains(err.Error(), "leave --upstream-mode out") {
		t.Errorf("a server that is no cluster: %v", err)
	}
	// It would take seconds: the server waits for the rest of a command.
	if got := (Target{TLS: &tls.Config{}}).hint(fmt.Errorf("dial: %w", context.DeadlineExceeded)); !strings.Contains(got, "write redis://") {
		t.Errorf("a server without TLS: %q", got)
	}
}

// TestRefusedLogin has the server refuse the gateway's password for a while, as for a token that was too old: the request is
// held until a login succeeds.
func TestRefusedLogin(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t, "--user", "app", "on", ">secret", "~*", "&*", "+@all")
	a := open(t, Options{Target: Target{Addr: r.Addr(), Mode: Single, Username: "app", Password: "secret"}})
	a.send("t", "x")
	r.Do("ACL", "SETUSER", "app", "resetpass", ">another")
	r.Do("CLIENT", "KILL", "USER", "app")
	got := make(chan answer, 1)
	go func() {
		var res answer
		for range 2 { // the first may meet the connection that was broken off
			res, _ = a.try(t.Context(), "POST", "/api/v3/topic/t", "y", "Vqs-Idempotency-Key", "k")
			if res.status == 201 {
				break
			}
		}
		got <- res
	}()
	testenv.Until(t, "a login that is refused", func() error {
		if log := r.Do("ACL", "LOG"); !strings.Contains(log, "auth") {
			return fmt.Errorf("%q", log)
		}
		return nil
	})
	r.Do("ACL", "SETUSER", "app", "resetpass", ">secret")
	if res := <-got; res.status != 201 {
		t.Errorf("a publish while the login was refused: %d %s", res.status, res.body)
	}
}

// TestRights looks at a server as users who lack something: the report names it, and how to get it.
func TestRights(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t, "--user", "whole", "on", ">secret", "~*", "&*", "+@all", "--user", "reader", "on", ">secret", "~*", "+@read", "+@connection", "+info", "+time",
		"--user", "narrow", "on", ">secret", "~orders", "&*", "+@all", "--user", "mute", "on", ">secret", "~*", "+@stream", "+ping")
	probe := func(user string) Report {
		t.Helper()
		report, err := Probe(t.Context(), Target{Addr: r.Addr(), Mode: Single, Username: user, Password: "secret"}, Durability{}, Reading{})
		if err != nil {
			t.Fatal(err)
		}
		return report
	}
	if got := probe("whole"); len(got.Refused) > 0 || len(got.Problems) > 0 || got.User != "whole" {
		t.Errorf("a user who may do everything: %+v", got)
	}
	// Without INFO nothing can be said, but what to add.
	if _, err := Probe(t.Context(), Target{Addr: r.Addr(), Mode: Single, Username: "mute", Password: "secret"}, Durability{}, Reading{}); err == nil ||
		!strings.Contains(err.Error(), "the user may not call INFO") || !strings.HasSuffix(err.Error(), " +wait") {
		t.Errorf("a user who may not look: %v", err)
	}
	// What is told to be added is what this server takes.
	r.Do(append([]string{"ACL", "SETUSER", "told", "on", ">secret", "~*"}, strings.Fields(requiredRules(Durability{}))...)...)
	if got := probe("told"); len(got.Refused) > 0 || len(got.Problems) > 0 {
		t.Errorf("a user with the rights that are told: %+v", got)
	}
	got := probe("reader")
	if err := got.Allows(Level{}); err == nil || !strings.Contains(strings.Join(got.Refused, " "), "XADD XDEL XACK XCLAIM XGROUP SET") || !strings.Contains(err.Error(), "+@stream") {
		t.Errorf("a user who may only read: %v; %v", got.Refused, err)
	}
	got = probe("narrow")
	if err := got.Allows(Level{}); err == nil || len(got.Refused) > 0 || !strings.Contains(err.Error(), "~tercet:gateway:*") {
		t.Errorf("a user who may touch one key: %+v", got)
	}
	if keys := r.Do("DBSIZE"); keys != "0" {
		t.Errorf("looking left %s keys behind", keys)
	}
}

// TestFsyncAlone looks at a server whose publishes would wait for the primary's disk and no replica.
func TestFsyncAlone(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	report, err := Probe(t.Context(), Target{Addr: r.Addr(), Mode: Single}, Durability{Fsync: true}, Reading{})
	if err != nil || report.Level.String() != "fsync=1" || !strings.Contains(strings.Join(report.Remarks, " "), "a failover loses") {
		t.Errorf("%+v, %v", report, err)
	}
}

// TestLostReplyToDrop breaks the connection after the upstream has dropped a dead letter. A repeat would drop a second one.
func TestLostReplyToDrop(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	r := redistest.Start(t)
	var armed atomic.Bool
	p := faultproxy.Start(t, faultproxy.Options{Target: r.Addr(), Serve: func(l *faultproxy.Link) {
		var dropping atomic.Bool
		l.Forward(func(request []byte) bool {
			if strings.Contains(string(request), "\r\ndrop\r\n") && armed.Swap(false) {
				dropping.Store(true)
			}
			return true
		}, func([]byte) bool { return !dropping.Load() })
	}})
	a := open(t, Options{Target: Target{Addr: p.Addr(), Mode: Single}, MaxDeliveries: 1, Park: settings.On})
	for range 3 {
		a.send("t", "x")
		a.extend(200, "t", "g", a.one("t", "g", "x").Receipt, 0)
	}
	a.status(200, a.call("GET", "/v1/topics/t/groups/g/parked", "")) // loads the script
	armed.Store(true)
	got := a.call("POST", "/v1/topics/t/groups/g/parked/drop", `{"all":true,"max":1}`, "Content-Type", "application/json")
	if left := r.Do("ZCARD", "{t}:tercet:group:g:parked"); left != "2" || !strings.Contains(got.body, "outcome_unknown") {
		t.Errorf("%s of 3 dead letters are left, and the response is %d %s", left, got.status, got.body)
	}
}
