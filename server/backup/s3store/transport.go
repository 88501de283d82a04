package s3store

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/ratelimit"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// The pauses between attempts double from backoffMin to backoffMax, and add up to about 100 s.
const (
	attemptsMax = 16
	backoffMax  = 10 * time.Second
	// attemptsUnreached applies until the server has responded once, so that a wrong endpoint fails quickly.
	attemptsUnreached = 3
)

// Tests lower these.
var (
	backoffMin = 250 * time.Millisecond
	// stallTimeout is how long a response body may make no progress.
	stallTimeout = 30 * time.Second
)

// configureTransport makes a client outlast throttling and broken connections.
func configureTransport(o *s3.Options) {
	t := &transport{next: o.HTTPClient}
	o.HTTPClient, o.HTTPSignerV4 = t, signer{o.HTTPSignerV4}
	o.EndpointResolverV2 = regionResolver{o.EndpointResolverV2, &t.region}
	t.region.Store(new(o.Region))
	o.Retryer = retry.NewStandard(func(r *retry.StandardOptions) {
		r.MaxAttempts, r.Backoff = attemptsMax, t
		r.RateLimiter = ratelimit.None // the default quota runs out during a long backup
		r.Retryables = append(r.Retryables, retry.RetryableHTTPStatusCode{Codes: map[int]struct{}{http.StatusTooManyRequests: {}}})
	})
}

// transport reads each response to its end, so that the SDK also retries a download that fails half-way.
type transport struct {
	next    s3.HTTPClient
	reached atomic.Bool
	// region is the bucket's region, as configured or as the server has named it.
	region atomic.Pointer[string]
}

// Do implements s3.HTTPClient.
func (t *transport) Do(req *http.Request) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(req.Context())
	defer cancel(nil)
	res, err := t.next.Do(req.WithContext(ctx))
	if err != nil {
		return nil, err
	}
	t.reached.Store(true)
	defer res.Body.Close()
	if region := otherRegion(req, res); region != "" {
		t.region.Store(&region)
		return nil, wrongRegionError(region)
	}
	stalled := time.AfterFunc(stallTimeout, func() { cancel(fmt.Errorf("no data for %s", stallTimeout)) })
	defer stalled.Stop()
	body, err := io.ReadAll(io.TeeReader(res.Body, watchdog{stalled}))
	if err != nil {
		return nil, fmt.Errorf("reading the response: %w", err)
	}
	res.Body = io.NopCloser(bytes.NewReader(body))
	return res, nil
}

// BackoffDelay implements retry.BackoffDelayer. Its error ends the retries.
func (t *transport) BackoffDelay(attempt int, cause error) (time.Duration, error) {
	if attempt >= attemptsUnreached && !t.reached.Load() {
		return 0, cause
	}
	delay := min(backoffMin<<min(max(attempt-1, 0), 10), backoffMax)
	return delay*3/4 + rand.N(delay/2), nil
}

// watchdog restarts a timer on each write.
type watchdog struct{ timer *time.Timer }

func (w watchdog) Write(p []byte) (int, error) {
	w.timer.Reset(stallTimeout)
	return len(p), nil
}

// signer leaves Accept-Encoding out of the signature. Proxies and Google Cloud Storage rewrite that header.
type signer struct{ next s3.HTTPSignerV4 }

// SignHTTP implements s3.HTTPSignerV4.
func (s signer) SignHTTP(ctx context.Context, c aws.Credentials, req *http.Request, payloadHash, service, region string, at time.Time, options ...func(*v4.SignerOptions)) error {
	req.Header.Del("Accept-Encoding")
	defer req.Header.Set("Accept-Encoding", "identity")
	return s.next.SignHTTP(ctx, c, req, payloadHash, service, region, at, options...)
}
