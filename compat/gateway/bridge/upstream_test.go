package bridge

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// hasty bounds a run that must end by itself.
func hasty(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// TestRefusedForGood: what a server refuses for good ends the bridge, with the server's words; it does not repeat it.
func TestRefusedForGood(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from := redistest.Start(t)
	fill(t, from.Client(), "orders", 0, 10)
	from.Do("XGROUP", "CREATE", "orders", "billing", "0")
	for _, c := range []struct {
		name, words string
		deny        string // to the bridge's user at the receiving side
	}{
		{"no stream", "WRONGTYPE", ""},
		{"entries", "give the bridge's user there " + strings.Join(rights, " "), "-xadd"},
		{"groups", "NOPERM", "-xgroup"},
	} {
		to := redistest.Start(t)
		at := target(to)
		if c.deny == "" {
			to.Do("SET", "orders", "no stream")
		} else {
			at = asBridge(t, at, to.Do, c.deny)
		}
		ctx := hasty(t)
		b, err := Open(ctx, Options{From: target(from), To: at, Stream: "orders", Groups: true})
		if err == nil {
			err = b.Run(ctx, false)
			b.Close()
		}
		if err == nil || ctx.Err() != nil || !strings.Contains(err.Error(), c.words) {
			t.Errorf("%s: the bridge ended with %v, want %s", c.name, err, c.words)
		}
	}
}

// TestPassing: what a server says about the moment does not end a bridge.
func TestPassing(t *testing.T) {
	testenv.Integration(t)
	c := redistest.Start(t).Client()
	for text, want := range map[string]bool{
		"ERR outcome unknown, retry with IDMP":                  false,
		"ERR max number of clients reached":                     false,
		"CLUSTERDOWN The cluster is down: nothing was done":     false,
		"ERR The ID specified in XADD must be greater than 0-0": true,
		"WRONGTYPE Operation against a key":                     true,
	} {
		err := c.Do(t.Context(), c.B().Eval().Script("return redis.error_reply(ARGV[1])").Numkeys(0).Arg(text).Build()).Error()
		if got := permanent(err); got != want {
			t.Errorf("%v: refused for good %v, want %v", err, got, want)
		}
	}
}

// rights are those of the bridge's user, as docs/from-elasticache.md gives them.
var rights = []string{"~orders", "~{orders}:tercet:*", "+@read", "+@write", "+@connection", "+@transaction"}

// asBridge makes a user with the bridge's rights, and more rules, and returns the target with it.
func asBridge(t *testing.T, at gateway.Target, do func(...string) string, more ...string) gateway.Target {
	t.Helper()
	if out := do(slices.Concat([]string{"ACL", "SETUSER", "bridge", "on", ">pw"}, rights, more)...); out != "OK" {
		t.Fatal(out)
	}
	at.Username, at.Password = "bridge", "pw"
	return at
}

// TestHashTag copies a stream whose name has a hash tag, as a user who may use no keys but those with that tag.
func TestHashTag(t *testing.T) {
	testenv.Integration(t)
	const stream = "{orders}:events"
	from, to := redistest.Start(t), redistest.Start(t)
	fill(t, from.Client(), stream, 0, 10)
	from.Do("XGROUP", "CREATE", stream, "billing", "0")
	var at [2]gateway.Target
	for i, s := range []*redistest.Server{from, to} {
		at[i] = asBridge(t, target(s), s.Do, "resetkeys", "~{orders}:*")
	}
	carry(t, at[0], at[1], stream, 0)
	if n := to.Do("XLEN", stream); n != "10" {
		t.Errorf("the copy has %s entries, want 10", n)
	}
}

// TestMovingSlots copies between two clusters of real servers, by TLS as a user of its own, while the slots of both streams move.
func TestMovingSlots(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	var sides [2]redistest.Shards
	var targets [2]gateway.Target
	for i := range sides {
		shards, ca := redistest.TLSCluster(t, 3)
		at, err := gateway.ParseTarget("rediss://localhost:"+strconv.Itoa(shards[0].TLSPort), ca)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range shards {
			more := []string{"+cluster"}
			if i == 0 { // to read is enough at the source
				more = append(more, "-@write", "-@transaction")
			}
			targets[i] = asBridge(t, at, s.Do, more...)
		}
		sides[i] = shards
	}
	slot, owner, _ := sides[0].Owner("orders")
	fill(t, owner.Client(), "orders", 0, 2000)
	owner.Do("XGROUP", "CREATE", "orders", "billing", "0")
	owner.Do("XREADGROUP", "GROUP", "billing", "alice", "COUNT", "20", "STREAMS", "orders", ">")

	b, err := Open(t.Context(), Options{From: targets[0], To: targets[1], Stream: "orders", Groups: true, BatchEntries: 100})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- b.Run(ctx, true) }()
	t.Cleanup(stop)
	owners := [2]*redistest.Server{owner}
	_, owners[1], _ = sides[1].Owner("orders")
	copied := func(n int) {
		t.Helper()
		testenv.Until(t, fmt.Sprintf("%d entries", n), func() error {
			if got := owners[1].Do("XLEN", "orders"); got != strconv.Itoa(n) {
				return fmt.Errorf("%s", got)
			}
			return nil
		})
	}
	total := 2000
	copied(total)
	for side := range sides {
		_, at, other := sides[side].Owner("orders")
		m := redistest.Migrate(slot, at, other)
		fill(t, owners[0].Client(), "orders", total, 500) // while the slot is on its way
		total += 500
		m.Finish()
		owners[side] = other
		fill(t, owners[0].Client(), "orders", total, 500)
		total += 500
		copied(total)
	}
	stop()
	<-ended
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	equal(t, b, int64(total))
	if here, there := owners[0].Do("XPENDING", "orders", "billing"), owners[1].Do("XPENDING", "orders", "billing"); here != there || !strings.HasPrefix(here, "20") {
		t.Errorf("pending at the source %q, in the copy %q", here, there)
	}
}

// TestCredentials copies, as a process, to a server that asks for a client's certificate and a password.
func TestCredentials(t *testing.T) {
	testenv.Integration(t)
	from, dir := redistest.Start(t), t.TempDir()
	fill(t, from.Client(), "orders", 0, 10)
	ca, cert, key := redistest.Certificates(t)
	to := redistest.New(t, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-ca-cert-file", ca, "--tls-auth-clients", "yes", "--requirepass", "p@ss/word")
	to.TLS = true
	to.Run()
	t.Cleanup(to.Kill)
	secret := filepath.Join(dir, "secret")
	if err := os.WriteFile(secret, []byte("p@ss/word\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	p := harness.StartProcess(t, filepath.Join(dir, "bridge.log"), dir, nil, harness.Binary(t), "bridge", "--once", "--stream", "orders", "--from", from.Addr(),
		"--to", "rediss://localhost:"+strconv.Itoa(to.Port), "--to-password-file", secret, "--upstream-ca", ca, "--cert", cert, "--key", key)
	if code, err := p.WaitExit(2 * time.Minute); err != nil || code != 0 || !strings.Contains(p.Log(), "10 of 10 entries, 0 behind") {
		t.Errorf("the bridge ended with %d, %v:\n%s", code, err, p.Log())
	}
}

// TestLargeBehindSmall: the source closes a connection that asks for more at once than the bridge should have to hold.
func TestLargeBehindSmall(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	fill(t, from.Client(), "orders", 0, 2500)
	from.Do("EVAL", "for _ = 1, 500 do redis.call('XADD', KEYS[1], '*', 'n', string.rep('x', 30000)) end", "1", "orders")
	from.Do("CONFIG", "SET", "client-output-buffer-limit", "normal 12mb 0 0")
	b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if err := b.Run(hasty(t), false); err != nil {
		t.Fatal(err)
	}
	equal(t, b, 3000)
}

// TestLagOfTrimmed: the source's length says nothing about what is missing once the source was trimmed, and what was trimmed too early is counted.
func TestLagOfTrimmed(t *testing.T) {
	testenv.Integration(t)
	from, to := redistest.Start(t), redistest.Start(t)
	add := func(first, n int) {
		for i := first; i < first+n; i++ {
			from.Do("XADD", "orders", fmt.Sprintf("%d-1", 1000*i), "n", "1")
		}
	}
	add(1, 20)
	b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders"})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	lags := func(what string, lag int64, behind time.Duration) {
		t.Helper()
		if l, d := b.measure(t.Context(), true); l != lag || d != behind {
			t.Errorf("%s: %d entries and %s behind, want %d and %s", what, l, d, lag, behind)
		}
	}
	lags("nothing copied", 20, 19*time.Second)
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	lags("all copied", 0, 0)
	from.Do("XTRIM", "orders", "MAXLEN", "8")
	lags("trimmed", 0, 0)
	add(21, 5)
	lags("five more", 5, 5*time.Second)
	from.Do("XTRIM", "orders", "MAXLEN", "3")
	lags("two of which were trimmed", 3, 2*time.Second)

	// Those are lost to the copy, and it is said. What the source deletes by itself is not.
	for next := 26; next < 30; next += 2 {
		if err := b.Run(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		if c, err := b.Verify(t.Context(), Comparison{}, nil); err != nil || c.Trimmed != 2 || !c.Same() || c.Equal() {
			t.Errorf("compared after entries were trimmed: %+v %v", c, err)
		}
		add(next, 2)
		from.Do("XDEL", "orders", fmt.Sprintf("%d-1", 1000*next))
	}
}

// TestSecureClusterToTercet copies from a real cluster, by TLS as a user of its own, to three Tercet processes.
func TestSecureClusterToTercet(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	shards, ca := redistest.TLSCluster(t, 3)
	from, err := gateway.ParseTarget("rediss://localhost:"+strconv.Itoa(shards[0].TLSPort), ca)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range shards {
		from = asBridge(t, from, s.Do, "+cluster", "-@write", "-@transaction")
	}
	_, owner, _ := shards.Owner("orders")
	fill(t, owner.Client(), "orders", 0, 3000)
	owner.Do("XGROUP", "CREATE", "orders", "billing", "0")
	owner.Do("XREADGROUP", "GROUP", "billing", "alice", "COUNT", "20", "STREAMS", "orders", ">")
	to, err := gateway.ParseTarget(nodes(harness.Start(t, harness.Options{})), "")
	if err != nil {
		t.Fatal(err)
	}
	b, err := Open(t.Context(), Options{From: from, To: to, Stream: "orders", Groups: true})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	equal(t, b, 3000)
	if list, err := b.groups(t.Context(), b.to, "orders"); err != nil || len(list) != 1 || list[0].name != "billing" {
		t.Errorf("the copy's groups: %+v %v", list, err)
	}
}

// TestWriterLetsGo: a connection that writes all the time is given up before the login on it ends.
func TestWriterLetsGo(t *testing.T) {
	testenv.Integration(t)
	r := redistest.Start(t)
	client, err := valkey.NewClient(valkey.ClientOption{InitAddress: []string{r.Addr()}, ForceSingleClient: true})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	var w writer
	defer w.release()
	id := func() int64 {
		c := w.get(client)
		n, err := c.Do(t.Context(), c.B().ClientId().Build()).AsInt64()
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	first := id()
	if again := id(); again != first {
		t.Errorf("connection %d follows %d at once", again, first)
	}
	w.since = w.since.Add(-2 * writerAge)
	if old := id(); old == first {
		t.Error("it is kept for ever")
	}
}
