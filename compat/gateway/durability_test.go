package gateway

import (
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/internal/testing/faultproxy"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// TestDurabilityIsTold publishes with and without replicas: every answer reports its durability, and too little of it is no success.
func TestDurabilityIsTold(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	target := Target{Addr: r.Addr(), Mode: Single}
	if _, err := Open(t.Context(), Options{Target: target, Require: Level{rankReplicas, 1}}); err == nil ||
		!strings.Contains(err.Error(), "upstream is memory, and replicas=1 is required") {
		t.Errorf("a gateway that gives less than is required: %v", err)
	}
	plain := open(t, Options{Target: target, Durability: Durability{Timeout: time.Minute}})
	form := []string{"POST", "/api/messages/produce", `{"name": "John Doe", "email": "john@example.com", "message": "Hello!"}`}
	tell := func(a *api, want string, request []string, headers ...string) {
		t.Helper()
		got := a.call(request[0], request[1], request[2], headers...)
		if durability := got.head.Get("Tercet-Durability"); got.status/100 != 2 || durability != want {
			t.Errorf("%s %v: %d %s, durability %q, want %q", request[1], headers, got.status, got.body, durability, want)
		}
	}
	send := []string{"POST", "/api/v3/topic/t", "x"}
	batch := []string{"POST", "/api/v3/topic/t/batch", "--b\r\n\r\nx\r\n--b\r\n\r\ny\r\n--b--\r\n"}
	multipart := []string{"Content-Type", "multipart/mixed; boundary=b"}
	tell(plain, "memory", send)
	tell(plain, "memory", form)
	tell(plain, "memory", send, "Tercet-Durability", "all")

	// What "all" are is found out anew: this gateway has started without any.
	replica := redistest.Replica(t, r)
	testenv.Until(t, "the replica", func() error {
		if !strings.Contains(r.Do("INFO", "replication"), "state=online") {
			return fmt.Errorf("not online")
		}
		return nil
	})
	tell(plain, "memory", send)
	tell(plain, "replicas=1", send, "Tercet-Durability", "all")
	waiting := open(t, Options{Target: target, Durability: Durability{Replicas: 1, Timeout: 30 * time.Second}, Require: Level{rankReplicas, 1}})
	tell(waiting, "replicas=1", send)
	tell(waiting, "replicas=1", batch, multipart...)
	tell(waiting, "replicas=1", form)
	if got := waiting.call("GET", "/v1/cluster", "").body; !strings.Contains(got, `"durability":"replicas=1"`) {
		t.Errorf("GET /v1/cluster: %s", got)
	}
	if _, stored, err := waiting.g.Contact(contact.Options{}).Produce(t.Context(), []string{"a", "b"}); err != nil || stored.Zones != 1 {
		t.Errorf("a replica in an unknown zone counts as %d zones, %v", stored.Zones, err)
	}

	hasty := open(t, Options{Target: target, Durability: Durability{Replicas: 1, Timeout: 2 * time.Second}})
	replica.Kill()
	testenv.Until(t, "the replica's end", func() error {
		if !strings.Contains(r.Do("INFO", "replication"), "connected_slaves:0") {
			return fmt.Errorf("still connected")
		}
		return nil
	})
	tell(plain, "memory", send, "Tercet-Durability", "all")
	for request, want := range []string{"only 0 of 1 replicas confirmed it", "0 of the 1 replicas that have to confirm a message: nothing was stored"} {
		request := [][]string{form, send}[request]
		if got := hasty.call(request[0], request[1], request[2]); got.status/100 == 2 || !strings.Contains(got.body, want) {
			t.Errorf("%s without the replica: %d %s", request[1], got.status, got.body)
		}
	}
}

// TestReplicaGone promotes the replica that publishes wait for, while its primary goes on. What cannot be confirmed there is not stored, and the gateway
// follows the name to the new primary.
func TestReplicaGone(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	first := redistest.Start(t)
	second := redistest.Replica(t, first)
	e := faultproxy.New(t, first.Addr())
	a := open(t, Options{Target: Target{Addr: e.Addr(), Mode: Single}, Durability: Durability{Replicas: 1, Timeout: time.Second}})
	second.Do("REPLICAOF", "NO", "ONE")
	testenv.Until(t, "the replica to leave", func() error {
		if !strings.Contains(first.Do("INFO", "replication"), "connected_slaves:0") {
			return fmt.Errorf("still connected")
		}
		return nil
	})
	send := func(topic string) answer { return a.call("POST", "/api/v3/topic/"+topic, "x") }
	if got := send("t"); !strings.Contains(got.body, "outcome_unknown") {
		t.Errorf("the first publish that nobody confirms: %d %s", got.status, got.body)
	}
	for _, topic := range []string{"t", "u"} {
		if got := send(topic); got.status != 429 || !strings.Contains(got.body, "zones_unavailable") {
			t.Errorf("another one: %d %s", got.status, got.body)
		}
	}
	if got := first.Do("XLEN", "t") + first.Do("XLEN", "u"); got != "10" {
		t.Errorf("%s messages are stored, want the first one alone", got)
	}
	redistest.Replica(t, second)
	e.Lead(second.Addr())
	a.g.up.current.Load().since = time.Now().Add(-shortageRedial)
	testenv.Until(t, "a publish at the new primary", func() error {
		if got := send("t"); got.status != 201 {
			return fmt.Errorf("%d %s", got.status, got.body)
		}
		return nil
	})
}

// TestIdleBatcher breaks the connection off over which publishes waited for a replica, while it is idle: the next one takes another.
func TestIdleBatcher(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	redistest.Replica(t, r)
	e := faultproxy.New(t, r.Addr())
	a := open(t, Options{Target: Target{Addr: e.Addr(), Mode: Single}, Durability: Durability{Replicas: 1, Timeout: 30 * time.Second}})
	a.send("t", "x")
	used := time.Now()
	e.Cut()
	testenv.Until(t, "the connection to be idle", func() error {
		if idle := time.Since(used); idle < 2*pingAfterIdle {
			return fmt.Errorf("for %v", idle)
		}
		return nil
	})
	a.send("t", "y")
}

// TestStartWithoutReplica starts a gateway while the replica is away that publishes wait for: consumers are served, and nothing is stored.
func TestStartWithoutReplica(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	target := Target{Addr: r.Addr(), Mode: Single}
	open(t, Options{Target: target}).send("t", "x")
	if _, err := Open(t.Context(), Options{Target: target, Durability: Durability{Replicas: 1}, Require: Level{rankReplicas, 1}}); err == nil || !strings.Contains(err.Error(), "replicas=1 is required") {
		t.Errorf("a gateway that must have the replica: %v", err)
	}
	a := open(t, Options{Target: target, Durability: Durability{Replicas: 1}})
	a.ack(204, "t", "g", a.one("t", "g", "x").Receipt)
	if got := a.call("POST", "/api/v3/topic/t", "y"); got.status != 429 || r.Do("XLEN", "t") != "1" {
		t.Errorf("a publish: %d %s", got.status, got.body)
	}
}

// TestFsyncIsTold has a server that says whether it has synced.
func TestFsyncIsTold(t *testing.T) {
	testenv.Integration(t)
	var synced atomic.Int64
	f := newFront(t, redistest.Start(t).Addr(), func(_ net.Conn, args []string) []string {
		switch strings.ToUpper(args[0]) {
		case "INFO": // WAITAOF came with 7.2
			return []string{"EVAL", `return "redis_version:7.2.0\r\nrole:master\r\naof_enabled:1\r\n"`, "0"}
		case "WAITAOF":
			return []string{"EVAL", "return {" + strconv.FormatInt(synced.Load(), 10) + ", 0}", "0"}
		}
		return args
	})
	a := open(t, Options{Target: Target{Addr: f.Addr(), Mode: Single}, Durability: Durability{Fsync: true}, Require: Level{rankFsync, 0}})
	if got := a.call("POST", "/api/v3/topic/t", "x"); got.status/100 == 2 || !strings.Contains(got.body, "outcome_unknown") || !strings.Contains(got.body, "the primary did not have it on disk") {
		t.Errorf("a publish that is not synced: %d %s", got.status, got.body)
	}
	synced.Store(1)
	if got := a.status(201, a.call("POST", "/api/v3/topic/t", "x")); got.head.Get("Tercet-Durability") != "fsync=1" {
		t.Errorf("durability %q, want fsync=1", got.head.Get("Tercet-Durability"))
	}
}

// TestOrderOfWaits has publishes wait for the disks of two servers. The wait for memories comes first, in the same pipeline, and takes a small part of the time.
func TestOrderOfWaits(t *testing.T) {
	testenv.Integration(t)
	var mu sync.Mutex
	var sent []string
	f := newFront(t, redistest.Start(t).Addr(), func(_ net.Conn, args []string) []string {
		name := strings.ToUpper(args[0])
		mu.Lock()
		defer mu.Unlock()
		switch name {
		case "INFO":
			return []string{"EVAL", `return "redis_version:7.2.0\r\nrole:master\r\naof_enabled:1\r\nconnected_slaves:1\r\n"`, "0"}
		case "XADD":
			sent = append(sent, name)
		case "WAIT":
			sent = append(sent, strings.Join(args, " "))
			return []string{"EVAL", "return 1", "0"}
		case "WAITAOF":
			sent = append(sent, strings.Join(args, " "))
			return []string{"EVAL", "return {1, 1}", "0"}
		}
		return args
	})
	a := open(t, Options{Target: Target{Addr: f.Addr(), Mode: Single}, Durability: Durability{Replicas: 1, Fsync: true}, Require: Level{rankFsync, 1}})
	mu.Lock()
	sent = nil
	mu.Unlock()
	if got := a.status(201, a.call("POST", "/api/v3/topic/t", "x")); got.head.Get("Tercet-Durability") != "fsync=2" {
		t.Errorf("durability %q, want fsync=2", got.head.Get("Tercet-Durability"))
	}
	mu.Lock()
	defer mu.Unlock()
	if got := strings.Join(sent, ", "); got != "XADD, WAIT 1 500, WAITAOF 1 1 5000" {
		t.Errorf("sent %s", got)
	}
}

// TestMultiAZLog declares the service's durability option where it can be on, and where it cannot.
func TestMultiAZLog(t *testing.T) {
	testenv.Integration(t)
	ca, cert, key := redistest.Certificates(t)
	pair, err := tls.LoadX509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	var info atomic.Pointer[string]
	says := func(lines ...string) {
		text := strings.Join(lines, `\r\n`)
		info.Store(&text)
	}
	rewrite := func(_ net.Conn, args []string) []string {
		if strings.EqualFold(args[0], "INFO") {
			return []string{"EVAL", `return "` + *info.Load() + `"`, "0"}
		}
		return args
	}
	r := redistest.Start(t)
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12})
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(newFrontAt(t, l, r.Addr(), rewrite).Addr())
	secured, err := ParseTarget("rediss://localhost:"+port, ca)
	if err != nil {
		t.Fatal(err)
	}
	secured.Mode = Single // there is one server behind it, whatever it says
	plain := Target{Addr: newFront(t, r.Addr(), rewrite).Addr(), Mode: Single}
	durable := []string{"redis_version:7.2.4", "valkey_version:9.0.0", "role:master", "cluster_enabled:1", "connected_slaves:1"}
	without := func(i int) []string { return slices.Delete(slices.Clone(durable), i, i+1) }
	for _, c := range []struct {
		at   Target
		info []string
		says string
	}{
		{secured, without(1), "needs Valkey 9.0"}, {secured, without(3), "needs cluster mode"}, {plain, durable, "needs TLS"},
	} {
		says(c.info...)
		report, err := Probe(t.Context(), c.at, Durability{MultiAZLog: true}, Reading{})
		if err != nil {
			t.Fatal(err)
		}
		if err := report.Allows(Level{}); err == nil || len(report.Problems) != 1 || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%v: %v, want that it %s", c.info, err, c.says)
		}
	}
	says(without(4)...)
	if report, err := Probe(t.Context(), secured, Durability{MultiAZLog: true}, Reading{}); err != nil || report.Allows(Level{rank: rankMultiAZ}) != nil {
		t.Errorf("while the replica is away: %v, %v", report.Problems, err)
	}
	says(durable...)
	required, err := ParseLevel("multi-az-log")
	if err != nil {
		t.Fatal(err)
	}
	a := open(t, Options{Target: secured, Durability: Durability{MultiAZLog: true}, Require: required})
	for _, headers := range [][]string{nil, {"Tercet-Durability", "all"}} {
		if got := a.status(201, a.call("POST", "/api/v3/topic/t", "x", headers...)); got.head.Get("Tercet-Durability") != "multi-az-log" {
			t.Errorf("durability %q, want multi-az-log", got.head.Get("Tercet-Durability"))
		}
	}
	if _, err := Open(t.Context(), Options{Target: secured, Durability: Durability{Replicas: 1}, Require: required}); err == nil || !strings.Contains(err.Error(), "multi-az-log is required") {
		t.Errorf("a gateway that does not declare what is required: %v", err)
	}
}

// TestLevels reads levels, and compares each with each.
func TestLevels(t *testing.T) {
	names := []string{"memory", "replicas=1", "replicas=2", "fsync=1", "fsync=2", "fsync=3", "multi-az-log"}
	covered := []string{"memory", "memory replicas=1", "memory replicas=1 replicas=2", "memory fsync=1", "memory replicas=1 fsync=1 fsync=2",
		"memory replicas=1 replicas=2 fsync=1 fsync=2 fsync=3", strings.Join(names, " ")}
	for i, name := range names {
		level, err := ParseLevel(name)
		if err != nil || level.String() != name {
			t.Errorf("%s: %v, %v", name, level, err)
		}
		var got []string
		for _, other := range names {
			if want, _ := ParseLevel(other); level.covers(want) {
				got = append(got, other)
			}
		}
		if strings.Join(got, " ") != covered[i] {
			t.Errorf("%s covers %v, want %s", name, got, covered[i])
		}
	}
	if level, err := ParseLevel(""); err != nil || level != (Level{}) {
		t.Errorf("nothing is %v, %v", level, err)
	}
	for _, bad := range []string{"replicas", "replicas=0", "fsync=0", "fsync=-1", "replicas=x", "multi-az-log=1", "disk"} {
		if level, err := ParseLevel(bad); err == nil {
			t.Errorf("%q was read as %v", bad, level)
		}
	}
}

// TestBlockedCommand looks at a service that says of a command that it does not know it.
func TestBlockedCommand(t *testing.T) {
	testenv.Integration(t)
	f := newFront(t, redistest.Start(t).Addr(), func(_ net.Conn, args []string) []string {
		if strings.EqualFold(args[0], "WAIT") {
			return []string{"BLOCKED"}
		}
		return args
	})
	target := Target{Addr: f.Addr(), Mode: Single}
	for replicas, want := range map[int]string{0: "", 1: "the server does not know WAIT"} {
		report, err := Probe(t.Context(), target, Durability{Replicas: replicas}, Reading{})
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(report.Problems, "; "); want == "" && got != "" || !strings.Contains(got, want) {
			t.Errorf("waiting for %d replicas: %q, want %q", replicas, got, want)
		}
	}
}

// TestUpstreamClock sets the upstream's clock forth: messages expire by it.
func TestUpstreamClock(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	var ahead atomic.Int64
	f := newFront(t, r.Addr(), func(_ net.Conn, args []string) []string {
		if strings.EqualFold(args[0], "TIME") {
			return []string{"EVAL", "local t = redis.call('TIME') return {tostring(t[1] + ARGV[1]), t[2]}", "0", strconv.FormatInt(ahead.Load(), 10)}
		}
		return args
	})
	a := open(t, Options{Target: Target{Addr: f.Addr(), Mode: Single}})
	ahead.Store(24 * 3600)
	testenv.Until(t, "a message that expires by the new time", func() error {
		a.send("t", "x", "Vqs-Retention-Seconds", "60")
		fields := strings.Fields(r.Do("XREVRANGE", "t", "+", "-", "COUNT", "1"))
		expires, err := strconv.ParseInt(fields[len(fields)-1], 10, 64)
		if err != nil || time.Until(time.UnixMilli(expires)) < 12*time.Hour {
			return fmt.Errorf("%q expires at %d, %w", fields, expires, err)
		}
		return nil
	})
}

// TestRightsAreWhole finds in the sources what is sent to the upstream. The probe has to ask for the right to each.
func TestRightsAreWhole(t *testing.T) {
	known := map[string]bool{
		"INFO": true, "PING": true, "TIME": true, // without these there is no report at all
		"CONFIG": true, "ACL": true, // the report is shorter without
		"COMMAND": true, "CLUSTER": true, // of what passes commands on, and of the client
		"HELLO":     true, // needs no permission
		"ARBITRARY": true, // the name follows
	}
	for _, words := range append([][]string{waitCommand, waitAOFCommand}, requiredCommands...) {
		known[words[0]] = true
	}
	sent := regexp.MustCompile(`redis\.p?call\('(\w+)'|B\(\)\.([A-Z][a-z]+)|Arbitrary\("(\w+)"`)
	found := 0
	for _, pattern := range []string{"*.go", "lua/*.lua"} {
		files, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") {
				continue
			}
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range sent.FindAllStringSubmatch(string(text), -1) {
				found++
				if name := strings.ToUpper(m[1] + m[2] + m[3]); !known[name] {
					t.Errorf("%s sends %s, and nobody asks for the right to it", file, name)
				}
			}
		}
	}
	if found < 50 {
		t.Errorf("%d commands are sent: the sources look different now", found)
	}
}

// TestModeIsTold reads what servers of several makes and versions say of cluster mode.
func TestModeIsTold(t *testing.T) {
	for info, want := range map[string]Mode{
		"redis_version:7.0.15\r\nredis_mode:cluster\r\ncluster_enabled:1\r\n":                            Cluster,
		"redis_version:7.2.4\r\nvalkey_version:9.1.0\r\nserver_mode:cluster\r\ncluster_enabled:1\r\n":    Cluster,
		"redis_version:7.1.0\r\nredis_mode:cluster\r\n":                                                  Cluster,
		"redis_version:7.2.4\r\nvalkey_version:9.1.0\r\nserver_mode:standalone\r\ncluster_enabled:0\r\n": Single,
	} {
		if got := modeOf(parseInfo(info)); got != want {
			t.Errorf("%q: %s, want %s", info, got, want)
		}
	}
}
