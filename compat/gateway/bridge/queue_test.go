package bridge

import (
	"fmt"
	"math"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// startGateway runs `tercet gateway` in front of a server and returns its process and a client.
func startGateway(t *testing.T, upstream string) (*harness.Process, *harness.Client) {
	t.Helper()
	addr, dir := harness.FreeAddr(t), t.TempDir()
	p := harness.StartProcess(t, filepath.Join(dir, "gateway.log"), dir, nil, harness.Binary(t), "gateway", "--upstream", upstream, "--http", addr)
	c := harness.NewClient("http://" + addr)
	t.Cleanup(c.Close)
	testenv.Until(t, "the gateway", func() error {
		if a := c.Do(t.Context(), http.MethodGet, "/readyz", nil, nil); a.Status != http.StatusOK {
			return fmt.Errorf("%s", a)
		}
		return nil
	})
	return p, c
}

// publish sends a message of the queue protocol.
func publish(t *testing.T, c *harness.Client, body string, header map[string]string) {
	t.Helper()
	if p := c.Publish(t.Context(), "orders", []byte(body), header); p.Outcome != harness.OK {
		t.Fatalf("publish %s: %s", body, p.Answer)
	}
}

// take receives a number of messages and returns them by their bodies.
func take(t *testing.T, c *harness.Client, group string, n int) map[string]harness.Delivery {
	t.Helper()
	got := make(map[string]harness.Delivery)
	testenv.Until(t, fmt.Sprintf("%d messages for %s", n, group), func() error {
		ds, a := c.Receive(t.Context(), harness.Receive{Topic: "orders", Group: group, Max: 10, Visibility: 5 * time.Minute, Multipart: true})
		for _, d := range ds {
			got[string(d.Body)] = d
		}
		if len(got) < n {
			return fmt.Errorf("%d: %v, %s", len(got), got, a)
		}
		return nil
	})
	if len(got) > n {
		t.Errorf("%d messages for %s, want %d: %v", len(got), group, n, got)
	}
	return got
}

// advance moves the virtual clock of a cluster, and waits for nobody who holds a message: they have gone.
func advance(t *testing.T, c *harness.Client, seconds int) {
	t.Helper()
	body := fmt.Sprintf(`{"seconds":%d,"waitSeconds":0}`, seconds)
	if a := c.Do(t.Context(), http.MethodPost, "/v1/clock/advance", map[string]string{"Content-Type": "application/json"}, strings.NewReader(body)); a.Status != http.StatusOK {
		t.Fatalf("advance the clock: %s", a)
	}
}

func bodies(got map[string]harness.Delivery) string {
	var all []string
	for b := range got {
		all = append(all, b)
	}
	slices.Sort(all)
	return strings.Join(all, " ")
}

// carry copies the stream once, compares it, and moves what is delayed.
func carry(t *testing.T, from, to gateway.Target, stream string, delayed int) {
	t.Helper()
	b, err := Open(t.Context(), Options{From: from, To: to, Stream: stream, Groups: true})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if left, err := b.Left(t.Context()); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	if c, err := b.Verify(t.Context(), Comparison{}, nil); err != nil || !c.Equal() {
		t.Errorf("compared: %+v, %v", c, err)
	}
	if n, err := b.MoveDelayed(t.Context()); err != nil || n != delayed {
		t.Errorf("%d delayed messages were moved, %v, want %d", n, err, delayed)
	}
}

// TestQueueMessages moves a topic from a gateway's server to a cluster, and back: messages stay messages, leased ones are given
// out again with their numbers of deliveries, acknowledged ones are not, and delayed ones come when they are due.
func TestQueueMessages(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	cluster, server := harness.Start(t, harness.Options{Args: []string{"--virtual-clock"}}), redistest.Start(t)
	to, err := gateway.ParseTarget(nodes(cluster), "")
	if err != nil {
		t.Fatal(err)
	}
	to = asBridge(t, to, func(words ...string) string {
		reply := ask(t, reach(t, nodes(cluster)), words...)
		text, _ := reply.ToString()
		return text
	})
	from := asBridge(t, target(server), server.Do, "+@scripting", "+time")
	process, c := startGateway(t, server.Addr())
	publish(t, c, "done", nil)
	first := take(t, c, "billing", 1)["done"]
	publish(t, c, "held", map[string]string{"Content-Type": "text/plain", "X-App": "7", "Vqs-Retention-Seconds": "3600"})
	held := take(t, c, "billing", 1)["held"]
	if a := c.Ack(t.Context(), "orders", "billing", first.Receipt); a.Status/100 != 2 {
		t.Fatalf("acknowledge: %s", a)
	}
	publish(t, c, "new", nil)
	publish(t, c, "later", map[string]string{"Vqs-Delay-Seconds": "60"})
	process.Kill()
	server.Do("XADD", "orders", "*", "kind", "native")

	carry(t, from, to, "orders", 1)
	there := cluster.Leader().NewClient()
	defer there.Close()
	advance(t, there, 60)
	got := take(t, there, "billing", 4)
	if b := bodies(got); b != `held later new {"kind":"native"}` {
		t.Errorf("billing was given %s", b)
	}
	again := got["held"]
	if again.Count != 2 || again.ContentType != "text/plain" || again.Header.Get("X-App") != "7" || again.Timestamp.Sub(held.Timestamp).Abs() > time.Second ||
		again.Expires.Sub(held.Expires).Abs() > time.Minute {
		t.Errorf("the message that was held is %+v, and was %+v", again, held)
	}
	if b := bodies(take(t, there, "audit", 5)); b != `done held later new {"kind":"native"}` {
		t.Errorf("a new group was given %s", b)
	}
	for name, d := range got {
		if name == "held" {
			continue
		}
		if a := there.Ack(t.Context(), "orders", "billing", d.Receipt); a.Status/100 != 2 {
			t.Fatalf("acknowledge %s: %s", name, a)
		}
	}

	publish(t, there, "since", map[string]string{"Content-Type": "text/plain"})
	carry(t, to, from, "orders", 0)
	_, c = startGateway(t, server.Addr())
	got = take(t, c, "billing", 2)
	if b := bodies(got); b != "held since" || got["held"].Count != 3 || got["since"].ContentType != "text/plain" {
		t.Errorf("back at the gateway, billing was given %+v", got)
	}
}

// TestDelayedInterrupted ends a bridge between the two halves of a move, and has others finish it, before and after the messages have come
// into the copy by themselves: each is there once.
func TestDelayedInterrupted(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	cluster, server := harness.Start(t, harness.Options{Args: []string{"--virtual-clock"}}), redistest.Start(t)
	to, err := gateway.ParseTarget(nodes(cluster), "")
	if err != nil {
		t.Fatal(err)
	}
	process, c := startGateway(t, server.Addr())
	publish(t, c, "now", nil)
	for _, body := range []string{"first", "second", "third"} {
		publish(t, c, body, map[string]string{"Vqs-Delay-Seconds": "60"})
	}
	process.Kill()
	open := func() *Bridge {
		t.Helper()
		b, err := Open(t.Context(), Options{From: target(server), To: to, Stream: "orders", Groups: true})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(b.Close)
		if err := b.Run(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		return b
	}
	killed := open()
	list, err := gateway.TakeDelayed(t.Context(), server.Client(), "orders", 2, nil)
	if err != nil || len(list) != 2 {
		t.Fatalf("%d delayed messages, %v, want the first two", len(list), err)
	}
	for i := range list {
		if err := killed.delay(t.Context(), &list[i]); err != nil {
			t.Fatal(err)
		}
	}
	if n, err := open().MoveDelayed(t.Context()); err != nil || n != 3 {
		t.Fatalf("%d were moved, %v, want 3", n, err)
	}
	there := cluster.Leader().NewClient()
	defer there.Close()
	advance(t, there, 60)
	if b := bodies(take(t, there, "billing", 4)); b != "first now second third" {
		t.Errorf("billing was given %s", b)
	}
	if n, err := open().MoveDelayed(t.Context()); err != nil || n != 0 {
		t.Errorf("%d were moved again, %v", n, err)
	}
	if n := length(t, reach(t, nodes(cluster))); n != 4 {
		t.Errorf("the copy has %d entries, want 4", n)
	}
}

// TestLeftBehind: what is not carried along as it is, is said.
func TestLeftBehind(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	cluster, server := harness.Start(t, harness.Options{}), redistest.Start(t)
	c := cluster.Leader().NewClient()
	defer c.Close()
	publish(t, c, "later", map[string]string{"Vqs-Delay-Seconds": "3600"})
	source := reach(t, nodes(cluster))
	ask(t, source, "XADD", "orders", "*", "n", "1")
	ask(t, source, "XGROUP", "CREATE", "orders", "billing", "0")
	ask(t, source, "TERCET", "SETGROUP", "orders", "billing", "MAXDELIVERIES", "1", "PARK", "YES")
	id, err := ask(t, source, "XADD", "orders", "*", "n", "2").ToString()
	if err != nil {
		t.Fatal(err)
	}
	ask(t, source, "XREADGROUP", "GROUP", "billing", "alice", "STREAMS", "orders", ">")
	ask(t, source, "XNACK", "orders", "billing", "FAIL", "IDS", "1", id)
	from, err := gateway.ParseTarget(nodes(cluster), "")
	if err != nil {
		t.Fatal(err)
	}
	b, err := Open(t.Context(), Options{From: from, To: target(server), Stream: "orders", Groups: true})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	left, err := b.Left(t.Context())
	if want := "1 delayed messages, which are not in the stream yet; 1 dead letters of group billing"; err != nil || strings.Join(left, "; ") != want {
		t.Errorf("left behind: %q, %v, want %q", left, err, want)
	}

	server.Do("XADD", "letters", "1-1", "n", "1")
	server.Do("XGROUP", "CREATE", "letters", "billing", "0")
	server.Do("ZADD", gateway.ParkedKey("letters", "billing"), "1", "1-1")
	back, err := Open(t.Context(), Options{From: target(server), To: from, Stream: "letters", Groups: true})
	if err != nil {
		t.Fatal(err)
	}
	defer back.Close()
	if left, err = back.Left(t.Context()); err != nil || len(left) != 1 || left[0] != "1 dead letters of group billing, which would be redelivered to the group" {
		t.Errorf("left behind by a gateway: %q, %v", left, err)
	}
}

// TestHighestCount: an entry that nobody is to be given, since it does harm, is carried along with its count.
func TestHighestCount(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	from, to := redistest.Start(t), redistest.Start(t)
	from.Do("XADD", "orders", "1-1", "n", "1")
	from.Do("XGROUP", "CREATE", "orders", "billing", "0")
	from.Do("XREADGROUP", "GROUP", "billing", proto.HTTPConsumer, "STREAMS", "orders", ">")
	from.Do("XCLAIM", "orders", "billing", proto.HTTPConsumer, "0", "1-1", "RETRYCOUNT", "9223372036854775807", "JUSTID")
	b, err := Open(t.Context(), Options{From: target(from), To: target(to), Stream: "orders", Groups: true})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if err := b.Run(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	if got := to.Do("XPENDING", "orders", "billing", "-", "+", "9"); !strings.Contains(got, strconv.Itoa(math.MaxUint32)) {
		t.Errorf("pending: %s", got)
	}
}

// TestLargeMessage: of a message that is too large for the Valkey port there is no copy without its body, unless that is wanted.
func TestLargeMessage(t *testing.T) {
	es := []entry{{"1-1", []string{"body", "", "content-type", "x/y"}}, {"2-1", []string{proto.FieldBodyBytes, "50000000", "body", "", "content-type", "x/y"}}}
	b := &Bridge{fromTercet: true}
	if err := b.checkCopyable(es); err == nil || !strings.Contains(err.Error(), "entry 2-1 is a message of 50000000 bytes") {
		t.Errorf("refused with %v", err)
	}
	b.o.Partial = true
	if err := b.checkCopyable(es); err != nil {
		t.Error(err)
	}
}

// TestForDeployment: a message for one deployment would be for all at the cluster, so it is refused unless that is wanted.
func TestForDeployment(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	cluster, server := harness.Start(t, harness.Options{}), redistest.Start(t)
	server.Do("XADD", "orders", "1-1", "n", "1")
	server.Do("XADD", "orders", "2-1", "body", "x", "content-type", "text/plain", "tercet-deployment", "dpl_1")
	to, err := gateway.ParseTarget(nodes(cluster), "")
	if err != nil {
		t.Fatal(err)
	}
	for _, partial := range []bool{false, true} {
		b, err := Open(t.Context(), Options{From: target(server), To: to, Stream: "orders", Partial: partial})
		if err != nil {
			t.Fatal(err)
		}
		err = b.Run(t.Context(), false)
		b.Close()
		if partial && err != nil || !partial && (err == nil || !strings.Contains(err.Error(), "entry 2-1 is a message for deployment dpl_1")) {
			t.Errorf("partial %v: %v", partial, err)
		}
	}
	if n := length(t, reach(t, nodes(cluster))); n != 2 {
		t.Errorf("the copy has %d entries, want both", n)
	}
}
