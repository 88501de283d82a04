// Package api speaks the HTTP protocol of Tercet: the queue protocol and /v1. The command line and the tests use
// it.
//
// A Client knows several servers of one cluster and uses one until it does not answer. What a server refused
// without having done anything is tried again, at the next server first; what may have been done is tried again
// only where that cannot do it twice. Errors are *Error and say which of the two it was.
//
// A receive may wait for a message, and a large message for its bytes, so a request is limited only in its time without
// progress. An operator's command has no such limit, and ends if its server is silent. Package failover watches both.
package api

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api/failover"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
)

// Options are what a Client is made with.
type Options struct {
	// Servers are addresses ("127.0.0.1:7301") or base URLs of members of one cluster. At least one.
	Servers []string
	// Region is the home region of publishes; empty for that of the servers.
	Region string
	// Failover are servers of neighbouring regions, which get the publishes that have idempotency keys while Servers are unavailable.
	// Without Region, a neighbour is asked which region Servers are.
	Failover []string
	// Token is sent as a bearer token when it is not empty.
	Token string
	// UserAgent is what requests say they come from; the default is "tercet".
	UserAgent string
	// Patience is how long refusals that did nothing are tried again (default 15 s, negative: never).
	Patience time.Duration
	// PublishesMax, if set, bounds the publish requests in flight, and so their connections.
	PublishesMax int
	// TLS is used for https servers.
	TLS *tls.Config
	// Transport, if set, carries the requests in place of TCP and TLS.
	Transport http.RoundTripper
	// Waiting is told, once, why a request is being tried again for more than a moment.
	Waiting func(why error)
	// Warn is told, once for each text, that a response leaves out cells or is not in force in some.
	Warn func(text string)
}

// Client is safe for concurrent use.
type Client struct {
	bases    []*url.URL
	nodes    *failover.List
	token    string
	agent    string
	patience time.Duration
	// waiting is told once why a request is tried again for longer than quiet.
	waiting func(why error)
	told    sync.Once
	warn    func(text string)
	warned  sync.Map
	quiet   time.Duration
	http    http.Client
	// publishes is the semaphore of Options.PublishesMax, or nil.
	publishes *slots

	region      string
	foundRegion atomic.Pointer[string]
	// neighbours are Options.Failover, and neighbour is the index of the one that worked last.
	neighbours   []*url.URL
	neighbour    atomic.Uint32
	failedOverAt atomic.Pointer[time.Time]
}

func parseServers(servers []string) (bases []*url.URL, err error) {
	for _, s := range servers {
		if !strings.Contains(s, "://") {
			s = "http://" + s
		}
		u, err := url.Parse(s)
		if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			return nil, fmt.Errorf("server %q: want HOST:PORT or an http or https URL", s)
		}
		u.Path = strings.TrimRight(u.Path, "/")
		if base, ok := strings.CutSuffix(u.Path, "/api/v3"); ok {
			u.Path = base
			return nil, fmt.Errorf("server %q: give the node's base URL, %s", s, u.Redacted())
		}
		bases = append(bases, u)
	}
	return bases, nil
}

// New makes a Client. It opens no connection.
func New(o Options) (*Client, error) {
	c := &Client{
		token: o.Token, agent: cmp.Or(o.UserAgent, "tercet"), patience: cmp.Or(o.Patience, 15*time.Second), region: o.Region,
		warn: o.Warn, quiet: time.Second,
	}
	if o.PublishesMax > 0 {
		c.publishes = &slots{taken: make(chan struct{}, o.PublishesMax), patience: max(c.patience, pauseMax)}
	}
	var err error
	if c.bases, err = parseServers(o.Servers); err != nil {
		return nil, err
	}
	if c.neighbours, err = parseServers(o.Failover); err != nil {
		return nil, fmt.Errorf("failover %w", err)
	}
	if len(c.bases) == 0 {
		return nil, errors.New("at least one server address is required")
	}
	c.setServers(c.bases)
	c.waiting = o.Waiting
	if c.waiting == nil {
		c.waiting = func(error) {}
	}
	dialer := &net.Dialer{Timeout: 3 * time.Second}
	c.http.Transport = &http.Transport{
		DialContext:         dialer.DialContext,
		TLSClientConfig:     o.TLS,
		TLSHandshakeTimeout: 5 * time.Second,
		MaxIdleConns:        4096,
		MaxIdleConnsPerHost: 1024,
		IdleConnTimeout:     90 * time.Second,
		DisableCompression:  true,
	}
	if o.Transport != nil {
		c.http.Transport = o.Transport
	}
	// A node passes requests on itself and never redirects; following one could lose the token.
	c.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return c, nil
}

func (c *Client) setServers(bases []*url.URL) {
	c.bases, c.nodes = bases, failover.New(bases, c.probe)
	if c.patience < 0 {
		c.nodes.Pin()
	}
}

// Close closes idle connections.
func (c *Client) Close() {
	c.nodes.Close()
	c.http.CloseIdleConnections()
}

// PreferLeader makes the client move from a follower to the leader, if that is among its servers.
func (c *Client) PreferLeader() { c.nodes.PreferLeader() }

// Server returns the base URL of the server in use.
func (c *Client) Server() string { return c.nodes.Current().URL.String() }

// Leaver returns a function that moves on from the server in use now, after a failure that the Client does not retry itself.
// Callers that fail together move on only once.
func (c *Client) Leaver() func() { return c.nodes.Current().Leave }

// Error is a request that failed.
type Error struct {
	// Status is the HTTP status, 0 when no answer arrived.
	Status int
	// Code is the stable name of the catalogue, empty when the answer named none.
	Code string
	// Outcome is errs.None when nothing happened and nothing will, errs.Unknown when it may have.
	Outcome errs.Outcome
	Message string
	Hint    string
	// RequestID finds the request in the server's log.
	RequestID string
	// RetryAfter is when the server advises to come back, 0 for no advice.
	RetryAfter time.Duration
	// Body is the parsed error document, with the members some codes add.
	Body wire.Error
	// Server is the base URL that was asked.
	Server string
	Cause  error
	// handshake: TLS came to nothing, so nothing was sent, and trying again does not help.
	handshake bool
	// since is the start of the call's deadline.
	since *time.Time
}

// Error implements error.
func (e *Error) Error() string {
	text := e.Message
	if text == "" && e.Status != 0 {
		text = fmt.Sprintf("%s answered %d %s", e.Server, e.Status, http.StatusText(e.Status))
	}
	if e.Cause != nil {
		if text != "" {
			text += ": "
		}
		text += e.Cause.Error()
	}
	return text
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Cause }

// Is makes errors.Is match errors of the catalogue by their code.
func (e *Error) Is(target error) bool {
	t, ok := target.(*errs.Error)
	return ok && e.Code != "" && t.Code.String() == e.Code
}

// Misconfigured reports a TLS handshake that one side refused. Trying again does not help.
func (e *Error) Misconfigured() bool { return e.handshake }

// explain adds why the cluster is unavailable to an error that does not say so.
func (e *Error) explain(outage string) {
	switch {
	case outage == "" || !e.unavailable() || e.handshake || e.Code == errs.NoLeader.String():
	case e.Message == "":
		e.Message = outage
	default:
		e.Message += "; " + outage
	}
}

// mayHaveArrived also holds for a proxy's refusal, since a proxy may not know the outcome.
func (e *Error) mayHaveArrived() bool { return e.Outcome != errs.None || e.Status != 0 && e.Code == "" }

// transient reports whether the refusal is over in a moment by itself, so that the same request may then succeed.
func (e *Error) transient() bool {
	if e.Outcome != errs.None {
		return false
	}
	switch e.Code {
	case errs.NotLeader.String(), errs.NoLeader.String(), errs.Draining.String(), errs.Overloaded.String(), errs.RateLimited.String(),
		errs.TooManyUploads.String(), errs.RegionUnavailable.String(), errs.CellUnavailable.String(), errs.Unreadable.String(),
		errs.RequestTimeout.String(), errs.IssuerUnavailable.String():
		return true
	case "":
		return e.Status == 0 || e.Status == http.StatusTooManyRequests || e.Status == http.StatusServiceUnavailable
	}
	return false
}

type request struct {
	method, path string
	header       http.Header
	body         []byte
	// document, if set, is sent as JSON instead of header and body.
	document any
	// repeatable: doing it twice does no harm, so it is tried again even when it may have been done.
	repeatable bool
	// copies: it is copied when the client leaves its server, as every GET is, and also when it stalls. The call's
	// deadline then sets stallAfter and timeout.
	copies bool
	// stallAfter and timeout, if set, are those of failover.Watch. A stall ends an attempt that is not copied.
	stallAfter, timeout time.Duration
	// since, if set, is the start of a deadline that an earlier request has begun.
	since *time.Time
	// uploading, if set, is called while a large body advances.
	uploading func()
	// left, if set, is called when the client leaves the server of an attempt that may have arrived.
	left func()
	// short: the answer is read at once, so that one which breaks off counts as none.
	short bool
	// only: ask the server in use and no other, once.
	only bool
	// noRetry: a failure is returned, unless an attempt that was copied is still running.
	noRetry bool
	// failover is the path, without a region, of a publish that may go to the neighbours.
	failover string
	// slots, if set, is a semaphore that each attempt at the client's own servers holds.
	slots *slots
	trace *httptrace.ClientTrace
}

func (q *request) mayCopy() bool { return (q.copies || q.method == http.MethodGet) && !q.only }

// pauseMax bounds a pause between attempts, whatever a server advises.
const pauseMax = 5 * time.Second

// do carries a request out. The answer has a 2xx status; its body is the caller's to close. unknown reports that an
// earlier attempt may have been carried out.
func (c *Client) do(ctx context.Context, q request) (res *http.Response, unknown bool, err error) {
	if q.document != nil {
		if q.body, err = json.Marshal(q.document); err != nil {
			return nil, false, err
		}
		header := http.Header{"Content-Type": {wire.MediaJSON}}
		maps.Copy(header, q.header)
		q.header = header
	}
	var begun time.Time
	if q.failover != "" {
		if c.failedOver() {
			if res, _ := c.viaNeighbours(ctx, q, &unknown); res != nil {
				return res, unknown, nil
			}
		}
		begun = time.Now()
	}
	// refused is the latest refusal by a server, and refusedAt its attempt.
	var refused *Error
	refusedAt := 0
	attempts := attempts{client: c, deadline: deadline{patience: c.patience}, hasNeighbours: q.failover != ""}
	defer attempts.close()
	deadline := &attempts.deadline
	deadline.since.Store(q.since)
	for attempt := 0; ; attempt++ {
		node, res, e := attempts.next(ctx, q)
		unknown = unknown || attempts.copied && q.method != http.MethodGet
		if e == nil {
			return res, unknown, nil
		}
		q.failed(e)
		outage := c.nodes.Outage()
		// Without copies it has waited at one server, maybe for a message. That counts only if no other can do better.
		noQuorum := outage != "" && e.Code == errs.NoLeader.String()
		if attempt == 0 && !q.copies && !noQuorum {
			deadline.restart()
		}
		e.since = deadline.since.Load()
		e.explain(outage)
		if e.Outcome == errs.Unknown {
			unknown = true
		}
		again := e.transient() || e.Outcome == errs.Unknown && (q.repeatable || q.copies)
		// A server that responds can say why the others do not, as the survivor of a lost quorum does.
		switch {
		case e.Status != 0:
			refused, refusedAt = e, attempt
		case refused != nil && attempt-refusedAt < len(c.bases) && !e.handshake && e.Outcome == errs.None && !errors.Is(e, context.Canceled):
			e = refused
		}
		if !again || q.only || q.noRetry && len(attempts.running) == 0 || ctx.Err() != nil || c.patience < 0 {
			return nil, unknown, q.final(e, unknown)
		}
		// Whoever fails first moves everybody on to the next server.
		node.Leave()
		triedAll := (attempt+1)%len(c.bases) == 0
		if q.failover != "" && e.unavailable() && !e.handshake && (triedAll || time.Since(begun) > failoverAfter) {
			res, refusal := c.viaNeighbours(ctx, q, &unknown)
			switch {
			case res != nil:
				c.failedOverAt.Store(new(time.Now()))
				return res, unknown, nil
			case refusal != nil && triedAll:
				e = refusal // the home may still come back in time
			}
		}
		if !triedAll && deadline.left() > 0 {
			continue
		}
		if e.handshake {
			return nil, unknown, q.final(e, unknown)
		}
		pause := min(max(e.RetryAfter, 100*time.Millisecond), pauseMax)
		pause += time.Duration(rand.Int64N(int64(pause)/4 + 1))
		if deadline.elapsed()+pause > c.patience {
			if res := attempts.rest(); res != nil {
				return res, unknown, nil
			}
			return nil, unknown, q.final(e, unknown)
		}
		if deadline.elapsed() >= c.quiet {
			c.told.Do(func() { c.waiting(e) })
		}
		if res := attempts.pause(ctx, pause); res != nil {
			return res, unknown, nil
		}
		if ctx.Err() != nil {
			return nil, unknown, q.final(e, unknown)
		}
	}
}

// failed prepares the request for the attempts after one that has failed.
func (q *request) failed(e *Error) {
	if e.mayHaveArrived() {
		q.header.Del(cellhttp.HeaderFirstAttempt)
	}
}

// final is the request's error. If it cannot be repeated, its first attempt may be the very reason why a copy was refused.
func (q *request) final(e *Error, unknown bool) *Error {
	if unknown && !q.repeatable {
		e.Outcome = errs.Unknown
	}
	return final(e, unknown)
}

// final is the error of a request that is given up: what an earlier attempt left open stays open, unless the last answer
// says what became of it. A refusal of who asks, or for the lack of something, does not look for that.
func final(e *Error, unknown bool) *Error {
	blind := e.transient()
	switch e.Status {
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusRequestTimeout, http.StatusTooManyRequests, http.StatusServiceUnavailable:
		blind = blind || e.Outcome == errs.None
	}
	if unknown && blind {
		e.Outcome = errs.Unknown
	}
	return e
}

// json carries a request out and decodes its answer. A nil document is for answers without one.
func (c *Client) json(ctx context.Context, q request, document any) error {
	res, _, err := c.do(ctx, q)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	return decode(res, document)
}

func call[T any](ctx context.Context, c *Client, q request) (response T, err error) {
	err = c.json(ctx, q, &response)
	return response, err
}

func get[T any](ctx context.Context, c *Client, path string) (T, error) {
	return call[T](ctx, c, request{method: http.MethodGet, path: path})
}

func decode(res *http.Response, document any) error {
	if document == nil {
		_, err := io.Copy(io.Discard, io.LimitReader(res.Body, errorBytesMax))
		return err
	}
	if err := json.NewDecoder(res.Body).Decode(document); err != nil {
		return &Error{Status: res.StatusCode, Outcome: errs.Unknown, Message: "the response could not be read", Cause: err}
	}
	return nil
}
