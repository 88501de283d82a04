package bench

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/server/wire"
)

// Subject is the cluster that is measured.
type Subject struct {
	// Variant is the cluster's name in reports: "tercet", or the name that another server gives itself.
	Variant string
	Nodes   []SubjectNode
	// Pids returns the process IDs by node ID. It is nil for a cluster that the benchmark did not start, which rules out CPU
	// accounting and faults.
	Pids func() map[string]int
	// Dir is the directory that holds the servers' data, or empty if it is not on this machine. The disk's fsync latency is measured
	// there.
	Dir string
	// Delay is the artificial delay that the servers add to each fsync.
	Delay time.Duration
	// Storage, if set, describes Dir in the reports.
	Storage *Storage
	// SetSyncDelay, if set, makes a running node's syncs take that much longer, until it is called with 0.
	SetSyncDelay func(node string, delay time.Duration) error
	// TLS, if set, is the configuration of the HTTP connections, and Token their bearer token. Login is for the Valkey ports.
	TLS   *tls.Config
	Token string
	Login Login
}

// SubjectNode is one server.
type SubjectNode struct {
	ID string
	// HTTP, RESP and Endpoint are the addresses of the server's HTTP port, Valkey port and in-process load generator. The last two may
	// be empty.
	HTTP, RESP, Endpoint string
	// Data is the server's data directory, if it is on this machine.
	Data string
	// Replica is set for a server that takes writes only after a failover. No client of a Watch starts there.
	Replica bool
}

func (s *Subject) httpAddrs() []string {
	addrs := make([]string, len(s.Nodes))
	for i, n := range s.Nodes {
		addrs[i] = n.HTTP
	}
	return addrs
}

func (s *Subject) httpDriver(w Workload) *HTTPDriver {
	return &HTTPDriver{Addrs: s.httpAddrs(), Workload: w, Token: s.Token, TLS: s.TLS}
}

// respAddrs returns nil unless every server has a Valkey port.
func (s *Subject) respAddrs() (addrs []string) {
	for _, n := range s.Nodes {
		if n.RESP == "" {
			return nil
		}
		addrs = append(addrs, n.RESP)
	}
	return addrs
}

func (s *Subject) node(id string) (SubjectNode, bool) {
	for _, n := range s.Nodes {
		if n.ID == id {
			return n, true
		}
	}
	return SubjectNode{}, false
}

// identify fills in the missing node IDs.
func (s *Subject) identify(ctx context.Context) error {
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if n.ID != "" {
			continue
		}
		var doc wire.Node
		if err := s.getJSON(ctx, n.HTTP, "/v1/node", &doc); err != nil {
			return err
		}
		n.ID = doc.ID
	}
	return nil
}

// api returns a client for the servers' HTTP ports, and the URL of one.
func (s *Subject) api(addr string) (c launch.Client, base string) {
	c, base = launch.Default, "http://"+addr
	if s.TLS != nil {
		transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: s.TLS}
		c.HTTP, base = &http.Client{Timeout: greetTimeout, Transport: transport}, "https://"+addr
	}
	c.Token = s.Token
	return c, base
}

func (s *Subject) getJSON(ctx context.Context, addr, path string, into any) error {
	c, base := s.api(addr)
	return c.JSON(ctx, base+path, into)
}

// cluster returns the leader's cluster status. It accepts a follower's only if the leader is not among s.Nodes, because a
// follower that has just started or is partitioned may report stale data.
func (s *Subject) cluster(ctx context.Context) (wire.Cluster, error) {
	var failed []error
	var other wire.Cluster
	for _, n := range s.Nodes {
		var c wire.Cluster
		err := s.getJSON(ctx, n.HTTP, "/v1/cluster", &c)
		switch {
		case err != nil:
			failed = append(failed, err)
		case c.Leader == n.ID && n.ID != "":
			return c, nil
		case c.Leader != "":
			other = c
		}
	}
	if _, ok := s.node(other.Leader); other.Leader == "" || ok {
		return wire.Cluster{}, fmt.Errorf("no server leads: %w", errors.Join(failed...))
	}
	return other, nil
}

// leaderTimeout bounds the wait for a leader: an election, or a server that has just been started.
const leaderTimeout = 30 * time.Second

// waitLeader polls the nodes until one reports a leader, and returns the cluster status.
func (s *Subject) waitLeader(ctx context.Context) (wire.Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	for {
		c, err := s.cluster(ctx)
		if err == nil {
			return c, nil
		}
		syncutil.Sleep(ctx, 50*time.Millisecond)
		if ctx.Err() != nil {
			return c, err
		}
	}
}

// Leader waits until one of the servers leads, and returns it.
func (s *Subject) Leader(ctx context.Context) (SubjectNode, error) {
	return new(Report).describe(ctx, s, false)
}

// inSyncTimeout limits the wait for all zones to be in sync. A restarted server has to catch up and then stay healthy for a while.
const inSyncTimeout = 2 * time.Minute

// waitInSync waits until the leader reports one in-sync zone for each server.
func (s *Subject) waitInSync(ctx context.Context) (wire.Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, inSyncTimeout)
	defer cancel()
	for {
		c, err := s.cluster(ctx)
		if err == nil && len(c.InSync) >= len(s.Nodes) {
			return c, nil
		}
		if ctx.Err() != nil {
			return c, fmt.Errorf("the zones are not in sync (%v): %w", c.InSync, errors.Join(err, ctx.Err()))
		}
		syncutil.Sleep(ctx, 50*time.Millisecond)
	}
}

// Counters are read from a node's metrics.
type Counters struct {
	// Syncs counts the fsyncs of the log. SyncSeconds is their total duration, and SyncBytes the bytes that they wrote.
	Syncs       float64 `json:"syncs"`
	SyncSeconds float64 `json:"syncSeconds"`
	SyncBytes   float64 `json:"syncBytes"`
	// Applied is the index of the last Raft entry that the node has applied.
	Applied float64 `json:"applied"`
}

// Sub returns the increase of each counter since the earlier reading.
func (c Counters) Sub(earlier Counters) Counters {
	return Counters{
		Syncs: c.Syncs - earlier.Syncs, SyncSeconds: c.SyncSeconds - earlier.SyncSeconds,
		SyncBytes: c.SyncBytes - earlier.SyncBytes, Applied: c.Applied - earlier.Applied,
	}
}

// The metrics that Counters are read from.
const (
	metricSyncs       = "tercet_wal_fsync_duration_seconds_count"
	metricSyncSeconds = "tercet_wal_fsync_duration_seconds_sum"
	metricSyncBytes   = "tercet_wal_synced_bytes_total"
)

// ReadCounters reads the counters of the node with the given HTTP address.
func (s *Subject) ReadCounters(ctx context.Context, addr string) (Counters, error) {
	var node wire.Node
	if err := s.getJSON(ctx, addr, "/v1/node", &node); err != nil {
		return Counters{}, err
	}
	c, base := s.api(addr)
	page, err := c.Get(ctx, base+"/metrics")
	if err != nil {
		return Counters{}, err
	}
	values, err := parseMetrics(bytes.NewReader(page), metricSyncs, metricSyncSeconds, metricSyncBytes)
	return Counters{
		Syncs: values[metricSyncs], SyncSeconds: values[metricSyncSeconds], SyncBytes: values[metricSyncBytes],
		Applied: float64(node.AppliedIndex),
	}, err
}

// parseMetrics reads the named samples of a Prometheus text page; samples that differ in labels alone are added up.
func parseMetrics(page io.Reader, names ...string) (map[string]float64, error) {
	values := map[string]float64{}
	lines := bufio.NewScanner(page)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		line := lines.Text()
		end := strings.IndexAny(line, "{ ")
		if end < 0 || !slices.Contains(names, line[:end]) {
			continue
		}
		if labels := strings.LastIndexByte(line, '}'); labels >= 0 {
			line = line[labels+1:]
		} else {
			line = line[end:]
		}
		value, _, _ := strings.Cut(strings.TrimSpace(line), " ") // drop the optional timestamp after the sample's value
		v, err := strconv.ParseFloat(value, 64)
		if err != nil {
			return values, fmt.Errorf("metrics: %w", err)
		}
		values[lines.Text()[:end]] += v
	}
	return values, lines.Err()
}

// counters reads the metrics of all servers concurrently. A server that does not respond is left out.
func (s *Subject) counters(ctx context.Context) map[string]Counters {
	all := map[string]Counters{}
	var mu sync.Mutex
	var reading sync.WaitGroup
	for _, n := range s.Nodes {
		if n.ID == "" {
			continue // see Report.describe
		}
		reading.Go(func() {
			if c, err := s.ReadCounters(ctx, n.HTTP); err == nil {
				mu.Lock()
				defer mu.Unlock()
				all[n.ID] = c
			}
		})
	}
	reading.Wait()
	return all
}

// countersSince returns each node's increase in counters from earlier to now. Nodes missing from either are left out.
func countersSince(now, earlier map[string]Counters) map[string]Counters {
	diff := map[string]Counters{}
	for id, c := range now {
		if before, ok := earlier[id]; ok {
			diff[id] = c.Sub(before)
		}
	}
	return diff
}
