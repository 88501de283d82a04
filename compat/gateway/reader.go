package gateway

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/valkey-io/valkey-go"
)

// Reading selects the upstream replicas that serve peeks: reads that lease no message and so tolerate slightly stale data. Receives and
// acknowledgements always use the primary.
type Reading struct {
	// Addrs are a reader endpoint or the replicas' own endpoints. It may be empty in cluster mode, where the slot map lists the replicas.
	Addrs []string
	// Zone is the preferred availability zone, or empty. The order of preference is a replica in it, the primary if in it, any replica, the
	// primary.
	Zone string
}

// ParseReading reads the addresses of readers, host:port separated by commas, and a zone.
func ParseReading(addrs, zone string) (Reading, error) {
	r := Reading{Zone: zone}
	for a := range strings.SplitSeq(addrs, ",") {
		if a == "" {
			continue
		}
		if _, _, err := net.SplitHostPort(a); err != nil {
			if strings.ContainsAny(a, "/@:") {
				return r, fmt.Errorf("%q: want host:port; user, password and TLS are those of the upstream", a)
			}
			a = net.JoinHostPort(a, "6379")
		}
		r.Addrs = append(r.Addrs, a)
	}
	return r, nil
}

func (r Reading) wanted() bool { return len(r.Addrs) > 0 || r.Zone != "" }

// options configures a client to read from replicas.
func (r Reading) options(o *valkey.ClientOption, mode Mode) {
	o.SendToReplicas = func(valkey.Completed) bool { return true } // this client is used only for peeks
	if r.Zone != "" {
		o.EnableReplicaAZInfo, o.AZFromInfo = true, true
		o.ReadNodeSelector = valkey.AZAffinityReplicasAndPrimaryNodeSelector(r.Zone)
	}
	if mode == Cluster {
		if len(r.Addrs) > 0 {
			o.InitAddress = []string{r.Addrs[0], r.Addrs[0]}
		}
		if r.Zone == "" {
			o.ReadNodeSelector = valkey.PreferReplicaNodeSelector()
		}
		// No redirection announces a change of replicas, so poll the cluster's slot map.
		o.ClusterOption.ShardsRefreshInterval = readerRefresh
		return
	}
	o.ForceSingleClient = false
	o.Standalone.ReplicaAddress = r.Addrs
}

// readerRefresh is how often a cluster is asked for its replicas.
const readerRefresh = 10 * time.Second

// readerRetry is how long peeks use the primary after the replicas were unreachable.
const readerRetry = time.Second

// reader is the Valkey client for reads that replicas may serve (peeks). It dials on first use and again after a failure. Until it is
// connected, those reads use the primary.
type reader struct {
	target  Target
	reading Reading
	log     hclog.Logger
	mu      sync.Mutex
	ref     *clientRef
	failed  time.Time
	dials   bool // a dial is in progress; other callers use the primary
	closed  bool
	retired sync.WaitGroup
}

func newReader(t Target, found Mode, r Reading, log hclog.Logger) *reader {
	t.Mode = found
	return &reader{target: t, reading: r, log: log}
}

// get returns the client for the read replicas, or nil while it is not connected.
func (r *reader) get() *clientRef {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ref != nil || r.closed || r.dials || time.Since(r.failed) < readerRetry {
		return r.ref
	}
	o := r.target.options()
	if r.target.Mode == Cluster {
		o.InitAddress = []string{r.target.Addr, r.target.Addr}
	}
	r.reading.options(&o, r.target.Mode)
	r.dials = true
	r.mu.Unlock()
	c, err := valkey.NewClient(o)
	r.mu.Lock()
	r.dials = false
	switch {
	case err != nil:
		r.failed = time.Now()
		r.log.Warn("readers are unreachable: using the primary", "readers", r.reading.Addrs, "error", err)
	case r.closed:
		c.Close()
	default:
		r.ref = &clientRef{Client: c, since: time.Now()}
	}
	return r.ref
}

// use runs f on a replica and reports whether it succeeded. r may be nil.
func (r *reader) use(ctx context.Context, f func(valkey.Client) error) bool {
	if r == nil {
		return false
	}
	ref := r.get()
	if ref == nil {
		return false
	}
	err := ref.use(f)
	if err == nil {
		return true
	}
	if ctx.Err() == nil {
		r.log.Debug("a reader does not respond: using the primary", "error", err)
	}
	if broken(err) || refusedLogin(err) || notWritable(err) {
		r.drop(ref)
	}
	return false
}

// drop discards a failed client, so that a later peek dials again.
func (r *reader) drop(ref *clientRef) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ref != ref {
		return
	}
	r.ref, r.failed = nil, time.Now()
	r.retired.Go(ref.retire)
}

func (r *reader) close() {
	if r == nil {
		return
	}
	r.mu.Lock()
	ref := r.ref
	r.ref, r.closed = nil, true
	r.mu.Unlock()
	if ref != nil {
		ref.retire()
	}
	r.retired.Wait()
}

// ReaderReport is what Probe found out about an endpoint for read replicas.
type ReaderReport struct {
	Addr string `json:"addr"`
	Role string `json:"role"`
	// Zone is the server's availability zone, if it reports one.
	Zone string `json:"zone,omitempty"`
	// Linked tells whether a replica is connected to its primary.
	Linked bool `json:"linked"`
}

// probeReaders checks each reader address and adds the findings to r.
func (r *Report) probeReaders(ctx context.Context, t Target, reading Reading) {
	problem := func(format string, args ...any) { r.Problems = append(r.Problems, fmt.Sprintf(format, args...)) }
	remark := func(format string, args ...any) { r.Remarks = append(r.Remarks, fmt.Sprintf(format, args...)) }
	if r.Mode == Single && len(reading.Addrs) == 0 && reading.Zone != "" {
		problem("--az needs --upstream-reader with cluster mode disabled: name the reader endpoint, or the endpoints of the replicas")
	}
	near := false
	for _, addr := range reading.Addrs {
		one := t
		one.Addr, one.Others, one.Mode = addr, nil, Single
		found := ReaderReport{Addr: addr}
		err := one.withNode(func(c valkey.Client) error {
			info, err := c.Do(ctx, c.B().Info().Build()).ToString()
			fields := parseInfo(info)
			found.Role, found.Zone = fields["role"], fields["availability_zone"]
			found.Linked = fields["master_link_status"] == "up"
			return err
		})
		switch {
		case err != nil:
			remark("the reader %s does not respond, so peeks will use the primary: %v", addr, err)
		case found.Role == "slave" && !found.Linked:
			remark("the reader %s is not connected to its primary: its data is stale", addr)
		}
		near = near || found.Zone == reading.Zone
		r.Readers = append(r.Readers, found)
	}
	if reading.Zone != "" && len(reading.Addrs) > 0 && !near {
		remark("no reader reports zone %s: peeks will use any reader", reading.Zone)
	}
}
