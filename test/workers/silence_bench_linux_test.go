package workers

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/test/harness"
)

const (
	benchSendInterval = 50 * time.Millisecond
	// benchWarmUp lets the clients find the leader, and benchSilence is how long they are watched after the fault.
	benchWarmUp  = 2 * time.Second
	benchSilence = 8 * time.Second
)

// BenchmarkSilentNode reports, for each client, its slowest send and the longest time in which its worker handled nothing, while
// one node of a cluster with TLS is silent. All clients run at once, each with 20 messages a second. Dropping packets needs
// nftables, and a network namespace of its own:
//
//	sudo unshare --net sh -c 'ip link set lo up && go test -tags integration ./test/workers -run "^$" -bench SilentNode -benchtime 1x'
func BenchmarkSilentNode(b *testing.B) {
	programs := map[string]program{}
	for name, prepare := range implementations {
		programs[name] = prepare(b)
	}
	for _, zoneTimeout := range []string{"2s", "500ms"} {
		for _, fault := range []string{"frozen", "dropped"} {
			for _, victim := range []string{"leader-first", "follower-first", "leader-last", "follower-last"} {
				b.Run(zoneTimeout+"/"+fault+"/"+victim, func(b *testing.B) { benchSilentNode(b, programs, zoneTimeout, fault, victim) })
			}
		}
	}
}

func benchSilentNode(b *testing.B, programs map[string]program, zoneTimeout, fault, victimName string) {
	o := harness.Options{TLS: harness.NewCertificates(b, b.TempDir()), Args: []string{"--zone-timeout", zoneTimeout}}
	silence := (*harness.Node).Pause
	if fault == "dropped" {
		o.Wrap, silence = packetFilter(b)
	}
	c := startCluster(b, o)
	followers, victim := c.Followers()
	if strings.HasPrefix(victimName, "follower") {
		victim = followers[0]
	}
	c.urls = append(slices.DeleteFunc(c.urls, func(url string) bool { return url == victim.URL() }), victim.URL())
	if strings.HasSuffix(victimName, "first") {
		slices.Reverse(c.urls)
	}

	ctx, stop := context.WithCancel(b.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	ended := make(chan struct{}) // handlers get their replies until the workers have stopped
	b.Cleanup(func() { close(ended) })
	loads := map[string]*load{}
	for _, name := range slices.Sorted(maps.Keys(programs)) {
		r := newRig(b, c, programs[name])
		r.topic += "-" + name
		loads[name] = startLoad(ctx, r, &running, ended)
		if name == "exec" {
			// Each `tercet send` has to find out anew that its first node is silent, so its worker would run out of messages.
			feeder := newRig(b, c, programs["go"])
			feeder.topic = r.topic
			new(load).keepSending(ctx, feeder, feeder.startSender(), &running)
		}
	}
	time.Sleep(benchWarmUp)
	for _, l := range loads {
		l.reset()
	}
	silence(victim)
	time.Sleep(benchSilence)
	b.ReportMetric(0, "ns/op")
	for name, l := range loads {
		send, gap := l.longest()
		b.ReportMetric(send.Seconds(), name+"-send-s")
		b.ReportMetric(gap.Seconds(), name+"-worker-s")
	}
	stop()
	running.Wait()
	victim.Kill()
}

// A load is one client's sender and worker.
type load struct {
	mu sync.Mutex
	// sendingSince is zero between sends.
	sendingSince, handledAt time.Time
	slowestSend, longestGap time.Duration
}

// startLoad returns once a message has been sent and handled.
func startLoad(ctx context.Context, r *rig, running *sync.WaitGroup, ended <-chan struct{}) *load {
	l, send := new(load), r.startSender()
	r.startWorker(settings{concurrency: 10, leaseSeconds: 60})
	r.must(send(0))
	r.next().succeed()
	l.keepSending(ctx, r, send, running)
	go func() {
		for {
			select {
			case c := <-r.handler.calls:
				c.succeed()
				l.note(&l.handledAt, time.Now())
			case <-ended:
				return
			}
		}
	}()
	return l
}

func (l *load) keepSending(ctx context.Context, r *rig, send func(n int) error, running *sync.WaitGroup) {
	running.Go(func() {
		for n := 1; syncutil.Sleep(ctx, benchSendInterval); n++ {
			l.note(&l.sendingSince, time.Now())
			if err := send(n); err != nil {
				r.Errorf("%s: %v", r.topic, err)
			}
			l.note(&l.sendingSince, time.Time{})
		}
	})
}

// note sets one of the load's times.
func (l *load) note(field *time.Time, to time.Time) {
	l.longest()
	l.mu.Lock()
	defer l.mu.Unlock()
	*field = to
}

// longest includes the waits that have not ended.
func (l *load) longest() (send, gap time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.sendingSince.IsZero() {
		l.slowestSend = max(l.slowestSend, time.Since(l.sendingSince))
	}
	l.longestGap = max(l.longestGap, time.Since(l.handledAt))
	return l.slowestSend, l.longestGap
}

func (l *load) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handledAt, l.slowestSend, l.longestGap = time.Now(), 0, 0
}

// packetFilter returns the harness.Options.Wrap that runs each node under a group ID of its own, and a function that drops all
// packets to a node's ports and from its sockets, while it keeps running.
func packetFilter(b *testing.B) (wrap func(id string) []string, drop func(*harness.Node)) {
	if interfaces, err := net.Interfaces(); err != nil || slices.ContainsFunc(interfaces, leadsOut) {
		b.Skip("dropping packets needs a network namespace of its own: see the comment of BenchmarkSilentNode")
	}
	groupOf := func(id string) string { return "6100" + strings.TrimPrefix(id, "n") }
	nft := func(rules string) {
		if out, err := exec.Command("nft", rules).CombinedOutput(); err != nil {
			b.Fatalf("nft: %v\n%s", err, out)
		}
	}
	wrap = func(id string) []string { return []string{"setpriv", "--regid", groupOf(id), "--clear-groups"} }
	return wrap, func(n *harness.Node) {
		_, http, _ := net.SplitHostPort(n.HTTP)
		_, peer, _ := net.SplitHostPort(n.Peer)
		// Packets are dropped on arrival, so that their sender gets no error.
		nft(fmt.Sprintf(`table inet silence {
			chain out { type filter hook output priority 0; meta skgid %[1]s ct mark set 1; }
			chain in { type filter hook input priority 0; ct mark 1 drop; tcp dport { %[2]s, %[3]s } drop; tcp sport { %[2]s, %[3]s } drop; }
		}`, groupOf(n.ID), http, peer))
		b.Cleanup(func() { nft("delete table inet silence") })
	}
}

func leadsOut(i net.Interface) bool { return i.Flags&net.FlagUp != 0 && i.Flags&net.FlagLoopback == 0 }
