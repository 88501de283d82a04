//go:build !portable

package deploy

import (
	"context"
	"crypto/rand"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// A load keeps publishing to the pods of a release that are in sync. It logs how long each new pod took to get there.
type load struct {
	*release
	stop func()
	// clients has the pods that have been in sync, by IP address.
	clients map[string]*harness.Client

	mu        sync.Mutex
	confirmed []string
	failed    int
}

func startLoad(r *release) *load {
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	l := &load{release: r, clients: map[string]*harness.Client{}, stop: func() { cancel(); running.Wait() }}
	r.t.Cleanup(l.stop)
	running.Go(func() {
		for first := true; syncutil.Sleep(ctx, 250*time.Millisecond); first = false {
			for _, client := range l.endpoints(ctx, !first) {
				running.Go(func() { l.publish(client) })
			}
		}
	})
	l.awaitProgress()
	return l
}

// endpoints returns clients of the pods that a Service would use.
func (l *load) endpoints(ctx context.Context, logNew bool) (clients []*harness.Client) {
	var pods struct {
		Items []struct {
			Metadata struct{ Name, DeletionTimestamp string }
			Spec     struct{ Containers []struct{ Image string } }
			Status   struct{ PodIP string }
		}
	}
	url := api + "/namespaces/" + l.namespace + "/pods"
	launch.Patient.JSON(ctx, url+"?labelSelector=app.kubernetes.io/name=tercet", &pods) // the next round asks again
	for _, pod := range pods.Items {
		ip, name := pod.Status.PodIP, pod.Metadata.Name
		if ip == "" || pod.Metadata.DeletionTimestamp != "" {
			continue
		}
		if base := "http://" + ip + ":7300"; l.clients[ip] == nil {
			if launch.Default.JSON(ctx, base+"/readyz?insync", nil) != nil {
				continue
			}
			inSync := time.Now()
			firstLine, _ := launch.Default.Get(ctx, url+"/"+name+"/log?timestamps=true&limitBytes=50")
			stamp, _, _ := strings.Cut(string(firstLine), " ")
			if started, err := time.Parse(time.RFC3339, stamp); err == nil && logNew {
				l.t.Logf("%s (%s) was in sync %.1f s after its first log line", name, pod.Spec.Containers[0].Image, inSync.Sub(started).Seconds())
			}
			l.clients[ip] = harness.NewClient(base)
			l.clients[ip].Header = map[string][]string{"Authorization": {"Bearer " + adminToken}, "Connection": {"close"}}
		}
		clients = append(clients, l.clients[ip])
	}
	return clients
}

func (l *load) publish(client *harness.Client) {
	body := rand.Text()
	outcome := client.Publish(l.t.Context(), "orders", []byte(body), nil).Outcome
	l.mu.Lock()
	defer l.mu.Unlock()
	if outcome == harness.OK {
		l.confirmed = append(l.confirmed, body)
	} else {
		l.failed++
	}
}

// awaitProgress waits for 20 more confirmed publishes.
func (l *load) awaitProgress() {
	count := func() int {
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(l.confirmed)
	}
	want := count() + 20
	testenv.Eventually(l.t, "confirmed publishes", func() bool { return count() >= want })
}

// verify ends the load, and checks that a new group receives each confirmed message once.
func (l *load) verify() {
	l.awaitProgress()
	l.stop()
	received := l.tercet("tercet-2", "receive orders --max 0 --ack --server http://127.0.0.1:7300")
	for _, body := range l.confirmed {
		if n := strings.Count(received, body); n != 1 {
			l.t.Fatalf("the confirmed message %s was received %d times", body, n)
		}
	}
	l.t.Logf("all %d confirmed messages were received; %d publishes failed", len(l.confirmed), l.failed)
}
