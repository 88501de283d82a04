package gateway

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// zoned is a server as a service with availability zones runs it: INFO tells the zone. It counts the looks it is asked for.
type zoned struct {
	*faultproxy.Proxy
	zone  string
	looks atomic.Int64
}

func newZoned(t *testing.T, behind *redistest.Server, zone string) *zoned {
	z := &zoned{zone: zone}
	z.Proxy = faultproxy.Start(t, faultproxy.Options{Target: behind.Addr(), Serve: z.serve})
	return z
}

// serve passes commands on one at a time, so that the reply to INFO can be told from others.
func (z *zoned) serve(l *faultproxy.Link) {
	infos := make(chan bool, 1024) // whether the next reply is INFO's
	l.Run(func() {
		defer close(infos)
		forwardCommands(l, func(_ net.Conn, args []string) []string {
			if runsScript(args) {
				z.looks.Add(1)
			}
			infos <- strings.EqualFold(args[0], "INFO")
			return args
		})
	}, func() {
		in := bufio.NewReader(l.Server)
		for isInfo := range infos {
			reply, err := resptest.ReadRaw(in)
			if err != nil {
				return
			}
			if _, text, _ := strings.Cut(reply, "\r\n"); isInfo {
				text += "availability_zone:" + z.zone + "\r\n" // behind Valkey's own, which is empty
				reply = fmt.Sprintf("$%d\r\n%s\r\n", len(text), text)
			}
			io.WriteString(l.Client, reply)
		}
	})
}

// TestReaders has peeks answered by the replica in the gateway's zone, by another while it is away, and by the primary
// while all are; what leases are judged by always comes from the primary.
func TestReaders(t *testing.T) {
	testenv.Integration(t)
	primary := redistest.Start(t)
	zones := []*zoned{newZoned(t, redistest.Replica(t, primary), "use1-az1"), newZoned(t, redistest.Replica(t, primary), "use1-az2")}
	near, far := zones[1], zones[0]
	front := newZoned(t, primary, "use1-az3")
	reading, err := ParseReading(far.Addr()+","+near.Addr(), "use1-az2")
	if err != nil {
		t.Fatal(err)
	}
	a := open(t, Options{Target: Target{Addr: front.Addr(), Mode: Single}, Reading: reading})
	report := a.g.Report()
	if len(report.Readers) != 2 || report.Readers[0].Zone != "use1-az1" || report.Readers[1].Zone != "use1-az2" || report.Readers[1].Role != "slave" || !report.Readers[1].Linked {
		t.Fatalf("the report says of readers: %+v", report.Readers)
	}
	a.send("orders", "x")
	peeked := func(body string) func() error {
		return func() error {
			r := a.call("POST", "/api/v3/topic/orders/consumer/g", "", "Vqs-Visibility-Timeout-Seconds", "0", "Accept", "application/x-ndjson")
			if ms := parse(t, r); len(ms) != 1 || string(ms[0].Body) != body {
				return fmt.Errorf("peeked %v", ms)
			}
			return nil
		}
	}
	testenv.Until(t, "the message at the replica", peeked("x"))
	primaryLooks := front.looks.Load()
	for range 5 {
		if err := peeked("x")(); err != nil {
			t.Error(err)
		}
	}
	if n := near.looks.Load(); n < 5 || far.looks.Load() != 0 || front.looks.Load() != primaryLooks {
		t.Errorf("the replica in the zone was asked %d times, the other %d, the primary %d", n, far.looks.Load(), front.looks.Load()-primaryLooks)
	}
	before := near.looks.Load() + far.looks.Load()
	m := a.one("orders", "g", "x")
	a.extend(200, "orders", "g", m.Receipt, 60)
	a.ack(204, "orders", "g", m.Receipt)
	if n := near.looks.Load() + far.looks.Load() - before; n != 0 {
		t.Errorf("a replica was asked %d times about a lease", n)
	}
	a.send("orders", "y")
	near.Close()
	testenv.Until(t, "an answer without the nearest replica", peeked("y"))
	far.Close()
	testenv.Until(t, "an answer without replicas", peeked("y"))
}

// TestReadersOfACluster reads from the replicas that the cluster names.
func TestReadersOfACluster(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards := redistest.Cluster(t, 3)
	_, owner, _ := shards.Owner("orders")
	replica := shards.Replica(t, owner)
	a := open(t, Options{Target: Target{Addr: shards[0].Addr()}, Reading: Reading{Zone: "nowhere"}})
	a.send("orders", "x")
	calls := func(s *redistest.Server) string {
		for line := range strings.Lines(s.Do("INFO", "commandstats")) {
			if strings.HasPrefix(line, "cmdstat_evalsha_ro:") || strings.HasPrefix(line, "cmdstat_eval_ro:") {
				return line
			}
		}
		return ""
	}
	testenv.Until(t, "a peek at the replica", func() error {
		r := a.call("POST", "/api/v3/topic/orders/consumer/g", "", "Vqs-Visibility-Timeout-Seconds", "0", "Accept", "application/x-ndjson")
		if ms := parse(t, r); len(ms) != 1 {
			return fmt.Errorf("peeked %v", ms)
		}
		if calls(replica) == "" {
			return fmt.Errorf("the primary answered")
		}
		return nil
	})
	m := a.one("orders", "g", "x")
	a.ack(204, "orders", "g", m.Receipt)
}

func TestParseReading(t *testing.T) {
	r, err := ParseReading("a,b:6380", "z")
	if err != nil || !slices.Equal(r.Addrs, []string{"a:6379", "b:6380"}) || r.Zone != "z" {
		t.Errorf("%+v, %v", r, err)
	}
	if _, err := ParseReading("rediss://a:6379", ""); err == nil {
		t.Error("a URL was taken")
	}
	report := Report{Mode: Single}
	report.probeReaders(t.Context(), Target{}, Reading{Zone: "z"})
	if len(report.Problems) != 1 {
		t.Errorf("a zone without readers: %v", report.Problems)
	}
}

// TestSilentReader has nobody answer at the reader's address: whoever asks first finds out, and the primary answers everybody else meanwhile.
func TestSilentReader(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	e := faultproxy.New(t, r.Addr())
	a := open(t, Options{Target: Target{Addr: r.Addr(), Mode: Single}, Reading: Reading{Addrs: []string{e.Addr()}}})
	a.send("t", "x")
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	e.Lead(silent.Addr().String())
	first := make(chan message)
	go func() { first <- a.one("t", "g", "x", "Vqs-Visibility-Timeout-Seconds", "0") }()
	c, err := silent.Accept()
	if err != nil {
		t.Fatal(err)
	}
	if a.g.reader.mu.TryLock() {
		a.g.reader.mu.Unlock()
	} else {
		t.Error("everybody waits for the reader")
	}
	a.one("t", "g", "x", "Vqs-Visibility-Timeout-Seconds", "0")
	silent.Close()
	c.Close()
	<-first
}
