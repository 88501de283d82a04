package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/server"
)

// The states of a fake pod. An evicted pod goes from terminating to ready, one state per step of the rollout.
const (
	old         = "old"
	oldDown     = "old, not ready"
	terminating = "terminating"
	missing     = "missing"
	starting    = "new, not ready"
	ready       = "new"
	broken      = "new, never ready"
	slow        = "new, on a slow disk, never ready"
)

// cluster is a fake API server with a StatefulSet named q.
type cluster struct {
	mu      sync.Mutex
	pods    []string
	evicted []int
	// unobserved is the number of steps before the controller sees the new revision.
	unobserved int
	// refusals are the statuses of the next evictions.
	refusals []int
	// restarted is the state in which a restarted pod ends.
	restarted string
	// stop is called after enough steps for any rollout.
	steps int
	stop  func()
	// port is that of this server, which also answers for the pods.
	port string
}

func (c *cluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var i int
	_, notPod := fmt.Sscanf(r.URL.Path, "/api/v1/namespaces/ns/pods/q-%d", &i)
	switch {
	case r.URL.Path == "/readyz":
		if slices.Contains(c.pods, slow) {
			w.Header().Set(server.HeaderNotInSync, server.NotInSyncSlowDisk)
		}
		http.Error(w, "not in sync", http.StatusServiceUnavailable)
	case r.Header.Get("Authorization") != "Bearer secret":
		w.WriteHeader(http.StatusUnauthorized)
	case r.URL.Path == "/apis/apps/v1/namespaces/ns/statefulsets/q":
		c.steps++
		if c.steps == 40 {
			c.stop()
		}
		for i, state := range c.pods {
			if next, ok := map[string]string{terminating: missing, missing: starting, starting: c.restarted}[state]; ok {
				c.pods[i] = next
			}
		}
		generation, revision := 2, "r2"
		if c.steps <= c.unobserved {
			generation, revision = 1, "r1"
		}
		fmt.Fprintf(w, `{"metadata":{"generation":2},"spec":{"replicas":3},"status":{"observedGeneration":%d,"updateRevision":%q}}`, generation, revision)
	case notPod != nil, c.pods[i] == missing:
		w.WriteHeader(http.StatusNotFound)
	case r.Method == http.MethodGet:
		revision, status, deleted := "r1", "True", "null"
		if strings.HasPrefix(c.pods[i], "new") {
			revision = "r2"
		}
		if strings.HasSuffix(c.pods[i], " ready") {
			status = "False"
		}
		if c.pods[i] == terminating {
			deleted = `"2030-01-31T00:00:00Z"`
		}
		fmt.Fprintf(w, `{"metadata":{"name":"q-%d","uid":"u%[1]d","deletionTimestamp":%s,"labels":{"controller-revision-hash":%q}},
			"spec":{"containers":[{"ports":[{"name":"http","containerPort":%s}]}],
				"volumes":[{"persistentVolumeClaim":{"claimName":"data-q-%[1]d"}},{"secret":{}}]},
			"status":{"podIP":"127.0.0.1","conditions":[{"type":"Initialized","status":"True"},{"type":"Ready","status":%[5]q}]}}`,
			i, deleted, revision, c.port, status)
	case len(c.refusals) > 0:
		w.WriteHeader(c.refusals[0])
		c.refusals = c.refusals[1:]
	default:
		var eviction struct {
			DeleteOptions struct{ Preconditions struct{ UID string } }
		}
		json.NewDecoder(r.Body).Decode(&eviction)
		others := slices.Delete(slices.Clone(c.pods), i, i+1)
		if eviction.DeleteOptions.Preconditions.UID != fmt.Sprint("u", i) || slices.ContainsFunc(others, func(s string) bool { return s != old && s != ready }) {
			http.Error(w, fmt.Sprintf(`{"message":"unsafe eviction with pods %v"}`, c.pods), http.StatusBadRequest)
			return
		}
		c.pods[i], c.evicted = terminating, append(c.evicted, i)
		w.WriteHeader(http.StatusCreated)
		fmt.Fprint(w, `{"kind":"Status","status":"Success"}`)
	}
}

func (c *cluster) api(t *testing.T) *API {
	server := httptest.NewTLSServer(c)
	t.Cleanup(server.Close)
	dir := t.TempDir()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	for name, content := range map[string]string{"ca.crt": string(ca), "namespace": "ns", "token": "secret"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	host, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	c.port = port
	api, err := NewAPI(host, port, dir)
	if err != nil {
		t.Fatal(err)
	}
	return api
}

func TestRun(t *testing.T) {
	for _, k := range []struct {
		name    string
		cluster *cluster
		evicted []int
		result  string
	}{
		{"healthy", &cluster{pods: []string{old, old, old}}, []int{2, 1, 0}, "complete"},
		{"nothing changed", &cluster{pods: []string{ready, ready, ready}}, nil, "complete"},
		{"slow controller", &cluster{pods: []string{old, old, old}, unobserved: 3}, []int{2, 1, 0}, "complete"},
		{"resumed", &cluster{pods: []string{old, old, terminating}}, []int{1, 0}, "complete"},
		{"the pod that is down goes first", &cluster{pods: []string{oldDown, old, old}}, []int{0, 2, 1}, "complete"},
		{"a pod stays down", &cluster{pods: []string{broken, old, old}}, nil, "waiting"},
		{"two pods are down", &cluster{pods: []string{oldDown, oldDown, old}}, nil, "waiting"},
		{"the new revision fails", &cluster{pods: []string{old, old, old}, restarted: broken}, []int{2}, "waiting"},
		{"a slow disk", &cluster{pods: []string{old, oldDown, old}, restarted: slow}, []int{1}, "names data-q-1"},
		{"temporary refusals", &cluster{pods: []string{old, old, old}, refusals: []int{429, 409, 503}}, []int{2, 1, 0}, "complete"},
		{"no permission", &cluster{pods: []string{old, old, old}, refusals: []int{403}}, nil, "403"},
	} {
		t.Run(k.name, func(t *testing.T) {
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			c := k.cluster
			c.stop, c.restarted = stop, cmp.Or(c.restarted, ready)
			err := Run(ctx, c.api(t), "q", time.Microsecond, func(status string) { t.Log(status) })
			c.mu.Lock()
			defer c.mu.Unlock()
			result := fmt.Sprint(statusOf(err))
			if errors.Is(err, context.Canceled) {
				result = "waiting"
			} else if strings.Contains(fmt.Sprint(err), "q-1, on the volume data-q-1") && cli.ExitCode(err) == cli.ExitPrecondition {
				result = "names data-q-1"
			} else if err == nil && slices.Equal(c.pods, []string{ready, ready, ready}) {
				result = "complete"
			}
			if result != k.result || !slices.Equal(c.evicted, k.evicted) {
				t.Errorf("%s (%v) with pods %q after evicting %v, want %s after %v", result, err, c.pods, c.evicted, k.result, k.evicted)
			}
		})
	}
}
