package region

import (
	"cmp"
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

	"tercet.dev/tercet/internal/descriptors"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/forward"
	"tercet.dev/tercet/server/wire"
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
	// mu guards the state of the endpoints.
	mu sync.Mutex

	policy atomic.Pointer[Policy]
	// usage is set while this node leads.
	usage atomic.Pointer[usage]
	// relocationError is why the leader's last relocation pass ended, or nil.
	relocationError atomic.Pointer[string]

	deferred, relocated, refused, expired prometheus.Counter
}

type endpoint struct {
	url string
	// up is nil while the node is down. It is cancelled when the node goes down, which ends the requests that wait for it.
	up     context.Context
	cancel context.CancelFunc
	// probe is its last response to a probe, or nil.
	probe *Probe
	// demoted has the time of its last demotion for each topic.
	demoted map[string]time.Time
	// err is why it is down.
	err error
}

func newNeighbour(r *Router, remote *Remote, messages *prometheus.CounterVec) *Neighbour {
	counter := func(event string) prometheus.Counter { return messages.WithLabelValues(remote.Region, event) }
	n := &Neighbour{
		Region: remote.Region, router: r, log: r.o.Logger.With("region", remote.Region), token: remote.Token,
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
		e.up, e.cancel = context.WithCancel(context.Background())
		n.endpoints = append(n.endpoints, e)
	}
	return n
}

// Probe is the response to a probe.
type Probe struct {
	// Leader marks the preferred nodes: the leaders that reach most cells.
	Leader bool `json:"leader"`
	// Cell is the node's cell. It is nil up to release 0.4.0. Unavailable are the cells that it cannot reach.
	Cell        *uint16  `json:"cell"`
	Unavailable []uint16 `json:"unavailable,omitempty"`
}

const unknownCell = math.MaxUint16

func (p *Probe) cell() uint16 {
	if p == nil || p.Cell == nil {
		return unknownCell
	}
	return *p.Cell
}

// probe keeps the state of one endpoint current.
func (n *Neighbour) probe(ctx context.Context, e *endpoint) {
	for {
		var p *Probe
		err := n.call(ctx, e.url, http.MethodGet, "/v1/regions/"+n.Region+"/probe", &p)
		if ctx.Err() != nil {
			return
		}
		if failure, ok := errors.AsType[*responseError](err); ok && failure.status == http.StatusTooManyRequests {
			err = nil // busy, not down
		}
		n.setState(e, p, err)
		if !sleep(ctx, pollEvery) {
			return
		}
	}
}

// setState records that an endpoint is up, or why it is down. p may be nil.
func (n *Neighbour) setState(e *endpoint, p *Probe, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	before, _ := n.stateLocked()
	e.probe, e.err = cmp.Or(p, e.probe), err
	maps.DeleteFunc(e.demoted, func(_ string, at time.Time) bool { return time.Since(at) > demoteFor })
	switch {
	case err == nil && e.up == nil:
		e.up, e.cancel = context.WithCancel(context.Background())
	case err != nil && e.up != nil:
		e.cancel()
		e.up = nil
	}
	switch state, cause := n.stateLocked(); state {
	case before:
	case wire.NeighbourUp:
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
		case e.up != nil:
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

// responds is Up without the nodes that are only assumed to be.
func (n *Neighbour) responds() bool {
	return slices.ContainsFunc(n.targets(""), func(t target) bool { return t.Probe != nil })
}

// target is an endpoint that was up when a request chose it.
type target struct {
	*endpoint
	*Probe
	while context.Context
}

// targets returns the endpoints that are up, leaders first, and last those that were demoted for the topic.
func (n *Neighbour) targets(topic string) []target {
	n.mu.Lock()
	defer n.mu.Unlock()
	var targets []target
	for _, e := range n.endpoints {
		switch {
		case e.up == nil:
		case e.probe != nil && e.probe.Leader:
			targets = slices.Insert(targets, 0, target{e, e.probe, e.up})
		default:
			targets = append(targets, target{e, e.probe, e.up})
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
		if other == e || e.probe.cell() != unknownCell && other.partitionLocked() == e.partitionLocked() {
			other.demoted[topic] = time.Now()
		}
	}
}

// partition is equal for nodes that would refuse the same requests. A refusal takes a second, so a request
// goes to only one of them.
func (n *Neighbour) partition(e *endpoint) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return e.partitionLocked()
}

func (e *endpoint) partitionLocked() string {
	switch p := e.probe; {
	case p == nil, p.Cell == nil && p.Leader:
		return e.url
	case p.Unavailable != nil:
		return fmt.Sprint("without ", p.Unavailable)
	default:
		return fmt.Sprint("cell ", p.cell())
	}
}

// responseError is an error response of a neighbour. code is empty if a proxy made it.
type responseError struct {
	status     int
	code, text string
}

func (e *responseError) Error() string { return fmt.Sprintf("%d %s: %s", e.status, e.code, e.text) }

func (e *responseError) is(code errs.Code) bool { return e != nil && e.code == code.String() }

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
	if res.Status == http.StatusNoContent {
		return nil
	}
	return json.Unmarshal(res.Body, out)
}

// errDown means that no node of a neighbour is up.
var errDown = errors.New("the region is down")
