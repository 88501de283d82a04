// Package client speaks the HTTP protocol of Tercet: the queue protocol and /v1. The command line and the tests use
// it.
//
// A Client knows several servers of one cluster and uses one until it does not answer. What a server refused
// without having done anything is tried again, at the next server first; what may have been done is tried again
// only where that cannot do it twice. Errors are *Error and say which of the two it was.
//
// An answer may take as long as it takes: a receive waits for a message, a large one for its bytes. What ends a request
// is that its server stands still (a stopped process, a machine that is gone), found out by asking it something else.
package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/contract/cellhttp"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/wire"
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
	current  atomic.Uint32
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
	// lookEvery is how often the server of a waiting request is asked whether it lives, lookMax how long it has to answer.
	lookEvery, lookMax time.Duration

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
		warn: o.Warn, quiet: time.Second, lookEvery: 2 * time.Second, lookMax: 5 * time.Second,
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
	if c.waiting = o.Waiting; c.waiting == nil {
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

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Server returns the base URL of the server in use.
func (c *Client) Server() string { return c.bases[c.index()].String() }

// Leaver returns a function that moves on from the server in use now, after a failure that the Client does not retry itself.
// Callers that fail together move on only once.
func (c *Client) Leaver() func() {
	at := c.current.Load()
	return func() { c.current.CompareAndSwap(at, at+1) }
}

func (c *Client) index() int { return int(c.current.Load() % uint32(len(c.bases))) }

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

// mayHaveArrived also holds for a proxy's refusal, since a proxy may not know the outcome.
func (e *Error) mayHaveArrived() bool { return e.Outcome != errs.None || e.Status != 0 && e.Code == "" }

// transient reports whether the refusal is over in a moment by itself, so that the same request may then succeed.
func (e *Error) transient() bool {
	if e.Outcome != errs.None {
		return false
	}
	switch e.Code {
	case errs.NotLeader.String(), errs.NoLeader.String(), errs.Draining.String(), errs.Overloaded.String(), errs.RateLimited.String(),
		errs.TooManyUploads.String(), errs.RegionUnavailable.String(), errs.CellUnavailable.String(), errs.Unreadable.String():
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
	// short: the answer is read at once, so that one which breaks off counts as none.
	short bool
	// only: ask the server in use and no other, once.
	only bool
	// failover is the path, without a region, of a publish that may go to the neighbours.
	failover string
	// slots, if set, is a semaphore that each attempt at the client's own servers holds.
	slots *slots
	trace *httptrace.ClientTrace
}

// pauseMax bounds a pause between attempts, whatever a server advises.
const pauseMax = 5 * time.Second

// do carries a request out. The answer has a 2xx status; its body is the caller's to close. unknown reports that an
// earlier attempt may have been carried out.
func (c *Client) do(ctx context.Context, q request) (res *http.Response, unknown bool, err error) {
	if q.document != nil {
		if q.body, err = json.Marshal(q.document); err != nil {
			return nil, false, err
		}
		q.header = http.Header{"Content-Type": {wire.MediaJSON}}
	}
	var failing time.Time // since when: a long wait or a large body before it is no failure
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
	for attempt := 0; ; attempt++ {
		at, res, e := c.atCurrent(ctx, q)
		if e == nil {
			return res, unknown, nil
		}
		if attempt == 0 {
			failing = time.Now()
		}
		if e.Outcome == errs.Unknown {
			unknown = true
		}
		again := e.transient() || e.Outcome == errs.Unknown && q.repeatable
		// A server that responds can say why the others do not, as the survivor of a lost quorum does.
		switch {
		case e.Status != 0:
			refused, refusedAt = e, attempt
		case refused != nil && attempt-refusedAt < len(c.bases) && !e.handshake && e.Outcome == errs.None && !errors.Is(e, context.Canceled):
			e = refused
		}
		if !again || q.only || ctx.Err() != nil || c.patience < 0 {
			return nil, unknown, final(e, unknown)
		}
		// Whoever fails first moves everybody on to the next server.
		c.current.CompareAndSwap(at, at+1)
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
		if !triedAll {
			continue
		}
		if e.handshake {
			return nil, unknown, final(e, unknown)
		}
		pause := min(max(e.RetryAfter, 100*time.Millisecond), pauseMax)
		pause += time.Duration(rand.Int64N(int64(pause)/4 + 1))
		if time.Since(failing)+pause > c.patience {
			return nil, unknown, final(e, unknown)
		}
		if time.Since(failing) > c.quiet {
			c.told.Do(func() { c.waiting(e) })
		}
		if !syncutil.Sleep(ctx, pause) {
			return nil, unknown, final(e, unknown)
		}
	}
}

// atCurrent makes one attempt at the server in use. It chooses that after the wait for a slot, in which it may change.
func (c *Client) atCurrent(ctx context.Context, q request) (at uint32, res *http.Response, e *Error) {
	if q.slots != nil {
		if e = q.slots.take(ctx); e != nil {
			return c.current.Load(), nil, e
		}
		defer func() { q.slots.release(e) }()
	}
	at = c.current.Load()
	res, e = c.once(ctx, c.bases[at%uint32(len(c.bases))], q)
	return at, res, e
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

// errStandsStill is why a request ends that its server never answered.
var errStandsStill = errors.New("the server stopped responding")

// whileAnswering derives a context that ends when the server answers nothing any more. Its end has to be called.
func (c *Client) whileAnswering(ctx context.Context, base *url.URL) (while context.Context, end func()) {
	while, cancel := context.WithCancelCause(ctx)
	go func() {
		every := time.NewTicker(c.lookEvery)
		defer every.Stop()
		for {
			select {
			case <-while.Done():
				return
			case <-every.C:
			}
			if !c.answers(while, base) {
				cancel(errStandsStill)
			}
		}
	}()
	return while, func() { cancel(nil) }
}

// answers reports whether a server answers, whatever it says. One that refuses connections does not stand still: it may
// be stopping, and finish what it has.
func (c *Client) answers(ctx context.Context, base *url.URL) bool {
	ctx, cancel := context.WithTimeout(ctx, c.lookMax)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base.String()+"/livez", nil)
	if err != nil {
		return true
	}
	res, err := c.http.Do(req)
	if err != nil {
		timeout, ok := errors.AsType[net.Error](err)
		return !ok || !timeout.Timeout()
	}
	_, _ = io.Copy(io.Discard, io.LimitReader(res.Body, errorBytesMax))
	_ = res.Body.Close()
	return true
}

// answer is the body of an answer. The server is watched until it is closed.
type answer struct {
	io.ReadCloser
	end func()
}

// Close implements io.Closer.
func (a answer) Close() error {
	defer a.end()
	return a.ReadCloser.Close()
}

// once makes one attempt at one server.
func (c *Client) once(ctx context.Context, base *url.URL, q request) (*http.Response, *Error) {
	res, e := c.exchange(ctx, base, q)
	if e == nil {
		c.warnOfCells(res.Header)
	} else if e.mayHaveArrived() {
		q.header.Del(cellhttp.HeaderFirstAttempt)
	}
	return res, e
}

func (c *Client) exchange(ctx context.Context, base *url.URL, q request) (*http.Response, *Error) {
	var body io.Reader
	if len(q.body) > 0 {
		body = bytes.NewReader(q.body)
	}
	ctx, end := c.whileAnswering(ctx, base)
	if q.trace != nil {
		ctx = httptrace.WithClientTrace(ctx, new(*q.trace)) // a copy, because this modifies it
	}
	// Without a connection nothing was sent. The transport takes another one only if nothing was by the one before.
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { connected.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	req, err := http.NewRequestWithContext(ctx, q.method, base.String()+q.path, body)
	if err != nil {
		end()
		return nil, &Error{Outcome: errs.None, Server: base.String(), Cause: err}
	}
	if q.header != nil {
		req.Header = q.header.Clone()
	}
	req.Header["User-Agent"] = []string{c.agent}
	if c.token != "" {
		req.Header["Authorization"] = []string{"Bearer " + c.token}
	}
	res, err := c.http.Do(req)
	if err != nil {
		end()
		e := &Error{Outcome: errs.Unknown, Server: base.String(), Cause: err}
		if !connected.Load() || q.method == http.MethodGet {
			e.Outcome = errs.None
		}
		if e.Hint = handshakeHint(err); e.Hint != "" {
			e.Outcome, e.handshake = errs.None, true
		}
		return nil, e
	}
	res.Body = answer{res.Body, end}
	if res.StatusCode < 200 || res.StatusCode >= 300 {
		defer res.Body.Close()
		return nil, errorOf(res, base.String())
	}
	if q.short {
		data, err := io.ReadAll(io.LimitReader(res.Body, shortBytesMax))
		res.Body.Close()
		if err != nil {
			return nil, &Error{Status: res.StatusCode, Outcome: errs.Unknown, Message: "the response was cut off", Server: base.String(), Cause: err}
		}
		res.Body = io.NopCloser(bytes.NewReader(data))
	}
	return res, nil
}

// shortBytesMax is more than the answer to a batch has.
const shortBytesMax = 1 << 20

// handshakeHint says what to do about a TLS handshake that one side refused; it is empty for all other errors.
func handshakeHint(err error) string {
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "pass the CA of the server's certificate with --ca (TERCET_CA), and use a host name that the certificate lists"
	}
	if errors.Is(err, http.ErrSchemeMismatch) {
		return "this port does not use TLS: use http:// in the address"
	}
	// An alert about the client's certificate, or the lack of one; crypto/tls has no type for it.
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" && strings.Contains(op.Err.Error(), "certificate") {
		return "present a certificate that the server's --tls-client-ca signed, with --cert and --key (TERCET_CERT, TERCET_KEY)"
	}
	return ""
}

// errorBytesMax bounds how much of an error's body is read.
const errorBytesMax = 64 << 10

func errorOf(res *http.Response, server string) *Error {
	e := &Error{Status: res.StatusCode, Server: server, RequestID: res.Header.Get(wire.HeaderRequestID)}
	if s, err := strconv.ParseUint(res.Header.Get("Retry-After"), 10, 32); err == nil {
		e.RetryAfter = time.Duration(s) * time.Second
	}
	data, _ := io.ReadAll(io.LimitReader(res.Body, errorBytesMax))
	if json.Unmarshal(data, &e.Body) == nil {
		e.Code, e.Message, e.Hint, e.Outcome = e.Body.Code, e.Body.Error, e.Body.Hint, errs.Outcome(e.Body.Outcome)
		e.RequestID = cmp.Or(e.RequestID, e.Body.RequestID)
	}
	if e.Outcome == "" {
		e.Outcome = outcomeOf(res.StatusCode)
	}
	return e
}

// outcomeOf is what a status says where nothing else does. A 4xx means "did not happen", from whoever it comes.
func outcomeOf(status int) errs.Outcome {
	if status < 500 || status == http.StatusServiceUnavailable {
		return errs.None
	}
	return errs.Unknown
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
