package api

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api/failover"
	"tercet.dev/tercet/server/wire"
)

// probe is the failover.Probe of the client's nodes.
func (c *Client) probe(ctx context.Context, base *url.URL) (*http.Response, string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base.String()+"/readyz", nil)
	if err != nil {
		return nil, "", err
	}
	res, err := c.http.Do(req)
	if err != nil {
		return nil, "", err
	}
	text, _ := io.ReadAll(io.LimitReader(res.Body, errorBytesMax))
	_ = res.Body.Close()
	return res, string(text), nil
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

// once makes one attempt at a server that need not be one of the client's.
func (c *Client) once(ctx context.Context, base *url.URL, q request) (*http.Response, *Error) {
	res, e := c.exchange(ctx, failover.New([]*url.URL{base}, c.probe).Current(), q)
	if e != nil {
		q.failed(e)
	}
	return res, e
}

// exchange makes one attempt at one server.
func (c *Client) exchange(ctx context.Context, node *failover.Node, q request) (*http.Response, *Error) {
	base := node.URL
	var body io.Reader
	if len(q.body) > 0 {
		body = bytes.NewReader(q.body)
	}
	ctx, cancel := context.WithCancelCause(ctx)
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
		cancel(nil)
		return nil, &Error{Outcome: errs.None, Server: base.String(), Cause: err}
	}
	if q.header != nil {
		req.Header = q.header.Clone()
	}
	req.Header["User-Agent"] = []string{c.agent}
	if c.token != "" {
		req.Header["Authorization"] = []string{"Bearer " + c.token}
	}
	watched := node.Begin(c.watchOf(&q, &connected, cancel))
	if len(q.body) > progressBytesMin {
		req.Body = io.NopCloser(upload{bytes.NewReader(q.body), func() {
			watched.Progress()
			if q.uploading != nil {
				q.uploading()
			}
		}})
	}
	end := func() {
		watched.End()
		cancel(nil)
	}
	res, err := c.http.Do(req)
	if err != nil {
		end()
		e := &Error{Outcome: errs.Unknown, Server: base.String(), Cause: err}
		if !connected.Load() || q.method == http.MethodGet {
			e.Outcome = errs.None
		}
		if errors.Is(err, failover.ErrNoProgress) {
			c.http.CloseIdleConnections()
		}
		e.Hint = handshakeHint(err)
		if e.Hint != "" {
			e.Outcome, e.handshake = errs.None, true
		}
		return nil, e
	}
	watched.Responded(res)
	res.Body = answer{download{res.Body, watched}, end}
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
	c.warnOfCells(res.Header)
	return res, nil
}

// watchOf says what happens to an attempt that waits.
func (c *Client) watchOf(q *request, connected *atomic.Bool, cancel context.CancelCauseFunc) failover.Watch {
	w := failover.Watch{GiveUp: cancel, Timeout: q.timeout}
	left, only := q.left, q.only
	w.Left = func() {
		switch {
		case !connected.Load() && !only:
			cancel(failover.ErrSilent) // any request can be retried, since nothing has been sent
		case left != nil:
			left()
		}
	}
	if q.stallAfter == 0 || c.patience < 0 {
		return w
	}
	stalled := func() { cancel(failover.ErrNoProgress) }
	if q.copies {
		stalled = w.Left
	}
	w.StallAfter = q.stallAfter
	w.Stalled = func() {
		// What has killed this connection, such as a firewall, has probably killed the idle ones too.
		go func() {
			c.http.CloseIdleConnections()
			stalled()
		}()
	}
	return w
}

// shortBytesMax is more than the answer to a batch has.
const shortBytesMax = 1 << 20

// handshakeHint says what to do about a TLS handshake that one side refused; it is empty for all other errors.
func handshakeHint(err error) string {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return "check this machine's clock, and renew the server's certificate: run `tercet cluster renew DIR`, or replace its --tls-cert"
	}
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
	if status < 500 || status == http.StatusNotImplemented || status == http.StatusServiceUnavailable {
		return errs.None
	}
	return errs.Unknown
}
