package region

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/sys/descriptors"
	"tercet.dev/tercet/server/internal/cell"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/forward"
)

// probeTimeout is how long a node of a neighbour may take to respond before it counts as down. It covers an election. Tests raise it.
var probeTimeout = 3 * time.Second

// responseBytesMax bounds a neighbour's response: a policy, or the results of a batch.
const responseBytesMax = 16 << 20

// demoteFor is how long a node that could not reach a topic's cell is the last choice for that topic.
const demoteFor = time.Minute

// Neighbour is another region, as this node sees it.
type Neighbour struct {
	Region string

	router    *Router
	log       hclog.Logger
	token     string
	client    *http.Client
	endpoints []*endpoint
	// mu guards the state of the endpoints, retired and recovered.
	mu sync.Mutex
	// retired are the clusters that some probe has reported as removed or replaced.
	retired map[string]bool
	// recovered is when the state last changed to up.
	recovered time.Time
	// delegated takes the leader's requests for a relocation pass while this node follows and runs none.
	delegated chan chan<- error

	policy atomic.Pointer[Policy]
	// usage is set while this node leads.
	usage atomic.Pointer[usage]
	// relocationError is why the leader's last relocation pass ended, or nil.
	relocationError atomic.Pointer[string]

	deferred, relocated, refused, expired prometheus.Counter
}

type endpoint struct {
	url string
	// alive is cancelled when the node fails, which ends the requests that wait for it. A node that has only refused a request is
	// down, but still answers the others, whose outcomes would otherwise be unknown.
	alive  context.Context
	cancel context.CancelFunc
	// probe is its last response to a probe, or nil. tried is set once err is more than an assumption.
	probe atomic.Pointer[cell.Probe]
	tried bool
	// demoted has the time of its last demotion for each topic.
	demoted map[string]time.Time
	// err is why it is down, or nil while it is up.
	err error
}

func newNeighbour(r *Router, remote *Remote, messages *prometheus.CounterVec) *Neighbour {
	counter := func(event string) prometheus.Counter { return messages.WithLabelValues(remote.Region, event) }
	n := &Neighbour{
		Region: remote.Region, router: r, log: r.o.Logger.With("region", remote.Region), token: remote.Token,
		retired: map[string]bool{}, delegated: make(chan chan<- error),
		deferred: counter("deferred"), relocated: counter("relocated"), refused: counter("refused"), expired: counter("expired"),
		client: &http.Client{
			Transport: &http.Transport{
				Proxy:       http.ProxyFromEnvironment,
				DialContext: descriptors.Dialer(&net.Dialer{Timeout: probeTimeout}), TLSClientConfig: remote.TLS, TLSHandshakeTimeout: probeTimeout,
				MaxIdleConnsPerHost: 1024, IdleConnTimeout: time.Minute, ExpectContinueTimeout: probeTimeout, DisableCompression: true,
			},
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	}
	for _, u := range remote.URLs {
		// Assumed to be up until a probe or a request says otherwise, so that a restart defers nothing.
		e := &endpoint{url: u, demoted: map[string]time.Time{}}
		e.alive, e.cancel = context.WithCancel(context.Background())
		n.endpoints = append(n.endpoints, e)
	}
	return n
}

// unknownCell is the cell of a node that has served no probe.
const unknownCell = math.MaxUint16

func (e *endpoint) cell() uint16 {
	if p := e.probe.Load(); p != nil {
		return p.Cell
	}
	return unknownCell
}

// probe keeps the state of one endpoint current.
func (n *Neighbour) probe(ctx context.Context, e *endpoint) {
	for pause := time.Duration(0); syncutil.Sleep(ctx, pause); pause = pollEvery {
		p := new(cell.Probe)
		err := n.call(ctx, e.url, http.MethodGet, "/v1/regions/"+n.Region+"/probe", p)
		if err == nil {
			e.probe.Store(p)
		} else if busy(err) {
			err = nil
		}
		if ctx.Err() == nil {
			n.setState(e, err, p.Retired...)
		}
	}
}

// setState records that an endpoint is up, or why it is down. The nodes of a retired cluster are down even if
// they serve: one that is cut off from the other cells does not know of its retirement.
func (n *Neighbour) setState(e *endpoint, err error, retired ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	before, _ := n.stateLocked()
	e.err, e.tried = err, true
	maps.DeleteFunc(e.demoted, func(_ string, at time.Time) bool { return time.Since(at) > demoteFor })
	for _, cluster := range retired {
		n.retired[cluster] = true
	}
	for _, e := range n.endpoints {
		if p := e.probe.Load(); e.err == nil && p != nil && n.retired[p.Cluster] {
			e.err = fmt.Errorf("%s was cell %d, and has been removed or replaced", e.url, p.Cell)
		}
		switch {
		case e.err == nil && e.alive.Err() != nil:
			e.alive, e.cancel = context.WithCancel(context.Background())
		case e.err != nil && !refusedForNow(e.err):
			e.cancel()
		}
	}
	switch state, cause := n.stateLocked(); state {
	case before:
	case wire.NeighbourUp:
		n.recovered = time.Now()
		n.log.Info("the neighbour is up")
	case wire.NeighbourDown:
		n.log.Warn("the neighbour is down", "error", cause)
	default:
		n.log.Warn("the neighbour rejects this cluster's requests", "error", cause)
	}
}

// state returns one of wire's neighbour states, and the cause unless it is up.
func (n *Neighbour) state() (string, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.stateLocked()
}

func (n *Neighbour) stateLocked() (state string, cause error) {
	state = wire.NeighbourDown
	for _, e := range n.endpoints {
		failure, responded := errors.AsType[*responseError](e.err)
		switch {
		case e.err == nil:
			return wire.NeighbourUp, nil
		case responded && failure.code != "" && failure.status < http.StatusRequestTimeout:
			state, cause = wire.NeighbourRejecting, e.err
		case cause == nil:
			cause = e.err
		}
	}
	return state, cause
}

// Up reports whether some node of the neighbour is serving.
func (n *Neighbour) Up() bool {
	state, _ := n.state()
	return state == wire.NeighbourUp
}

// responds is Up once every node has been tried: any may know that another's cluster is retired.
func (n *Neighbour) responds() bool { return n.respondsFor(0) }

// respondsFor also requires that no outage has ended within the last d.
func (n *Neighbour) respondsFor(d time.Duration) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	state, _ := n.stateLocked()
	return state == wire.NeighbourUp && time.Since(n.recovered) >= d && !slices.ContainsFunc(n.endpoints, func(e *endpoint) bool { return !e.tried })
}

// target is an endpoint that was up when a request chose it.
type target struct {
	*endpoint
	while context.Context
}

// targets returns the endpoints that are up, leaders first, and last those that were demoted for the topic.
func (n *Neighbour) targets(topic string) []target {
	n.mu.Lock()
	defer n.mu.Unlock()
	var targets []target
	for _, e := range n.endpoints {
		switch p := e.probe.Load(); {
		case e.err != nil:
		case p != nil && p.Leader:
			targets = slices.Insert(targets, 0, target{e, e.alive})
		default:
			targets = append(targets, target{e, e.alive})
		}
	}
	slices.SortStableFunc(targets, func(a, b target) int { return a.demoted[topic].Compare(b.demoted[topic]) })
	return targets
}

// demote makes a node and the others of its partition the last choice for a topic.
func (n *Neighbour) demote(e *endpoint, topic string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, other := range n.endpoints {
		if other == e || e.cell() != unknownCell && other.partition() == e.partition() {
			other.demoted[topic] = time.Now()
		}
	}
}

// partition is equal for nodes that would refuse the same requests. A refusal takes a second, so a request
// goes to only one of them.
func (e *endpoint) partition() string {
	switch p := e.probe.Load(); {
	case p == nil:
		return e.url
	case p.Unavailable != nil:
		return fmt.Sprint("without ", p.Unavailable)
	default:
		return fmt.Sprint("cell ", p.Cell)
	}
}

// responseError is an error response of a neighbour. code is empty if a proxy made it.
type responseError struct {
	status     int
	code, text string
}

func (e *responseError) Error() string { return fmt.Sprintf("%d %s: %s", e.status, e.code, e.text) }

func (e *responseError) is(codes ...errs.Code) bool {
	return e != nil && slices.ContainsFunc(codes, func(c errs.Code) bool { return e.code == c.String() })
}

// refusedForNow reports whether an error is a response with status 429.
func refusedForNow(err error) bool {
	failure, ok := errors.AsType[*responseError](err)
	return ok && failure.status == http.StatusTooManyRequests
}

// busy reports whether a node that refused a probe is up nevertheless. One that is starting also responds with 429, and is down.
func busy(err error) bool {
	failure, _ := errors.AsType[*responseError](err)
	return refusedForNow(err) && !failure.is(errs.NoLeader)
}

// failureOf returns the error that a response reports, or nil for a 2xx.
func failureOf(r *forward.Response) *responseError {
	if r.Status/100 == 2 {
		return nil
	}
	var body wire.Error
	if json.Unmarshal(r.Body, &body) != nil || body.Code == "" {
		return &responseError{status: r.Status, text: http.StatusText(r.Status)}
	}
	return &responseError{r.Status, body.Code, body.Error}
}

// roundTrip sends a request, with the neighbour's token unless it has credentials of its own.
func (n *Neighbour) roundTrip(req *http.Request) (*forward.Response, error) {
	if n.token != "" && req.Header["Authorization"] == nil {
		req.Header.Set("Authorization", "Bearer "+n.token)
	}
	req.Header.Set("User-Agent", "tercet-region/"+n.router.o.Region)
	res, err := n.client.Do(req)
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		err = fmt.Errorf("%s: %w", req.URL.Host, wrapped.Err)
	}
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(io.LimitReader(res.Body, responseBytesMax))
	if err != nil {
		return nil, err
	}
	return &forward.Response{Status: res.StatusCode, Header: res.Header, Body: body}, nil
}

// call sends a request without a body to one node and decodes the JSON response into out. A 204 leaves out unchanged.
func (n *Neighbour) call(ctx context.Context, base, method, path string, out any) error {
	ctx, cancel := context.WithTimeoutCause(ctx, probeTimeout, fmt.Errorf("no response within %v", probeTimeout))
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, base+path, nil)
	if err != nil {
		return err
	}
	res, err := n.roundTrip(req)
	if err != nil {
		return err
	}
	if failure := failureOf(res); failure != nil {
		return failure
	}
	if res.Status == http.StatusNoContent || out == nil {
		return nil
	}
	return json.Unmarshal(res.Body, out)
}

// errDown means that no node of a neighbour is up.
var errDown = errors.New("the region is down")
