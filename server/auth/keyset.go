package auth

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/errs"
)

const (
	// keysEvery is the minimum time between two fetches of a responsive issuer's signing keys, whatever key IDs arrive.
	keysEvery = time.Minute
	// keysFresh is how long an issuer's cached signing keys are used without checking whether one was withdrawn.
	keysFresh = time.Hour
	// keysRetry is the initial backoff after a failed fetch of an issuer's signing keys (JWKS). It doubles up to keysRetryMax. Once it has
	// passed, a JWT with an unknown key triggers the next fetch.
	keysRetry    = time.Second
	keysRetryMax = 8 * time.Second
	// fetchTimeout and fetchBytesMax limit the download of an issuer's discovery document or JWKS.
	fetchTimeout  = 5 * time.Second
	fetchBytesMax = 256 << 10
)

// keySet caches an issuer's JWKS. Unlike go-oidc's, it rate-limits fetches for unknown key IDs and keeps using the cached
// keys while the issuer is down.
type keySet struct {
	issuer, url string
	client      *http.Client
	now         func() time.Time
	log         hclog.Logger
	// gate is a lock that is held while the issuer's keys are fetched.
	gate chan struct{}

	mu      sync.Mutex
	keys    []jose.JSONWebKey
	fetched time.Time // end of the last successful fetch
	tried   time.Time // end of the last fetch
	// backoff is the wait before the issuer's signing keys are fetched again after a failure. It is 0 if the last fetch succeeded.
	backoff time.Duration
}

// VerifySignature implements oidc.KeySet.
func (k *keySet) VerifySignature(ctx context.Context, jwt string) ([]byte, error) {
	jws, err := jose.ParseSignedCompact(jwt, algorithms)
	if err != nil {
		return nil, err
	}
	k.refreshStale(ctx)
	payload, ok := k.verify(jws)
	if !ok && k.refreshMissing(ctx) {
		payload, ok = k.verify(jws)
	}
	if !ok {
		return nil, errors.New("the signature matches none of the issuer's keys")
	}
	return payload, nil
}

// verify checks a JWT's signature against the cached keys and returns its payload.
func (k *keySet) verify(jws *jose.JSONWebSignature) ([]byte, bool) {
	header := jws.Signatures[0].Header
	k.mu.Lock()
	keys := k.keys
	k.mu.Unlock()
	for i := range keys {
		key := &keys[i]
		if header.KeyID != "" && key.KeyID != header.KeyID || key.Algorithm != "" && key.Algorithm != header.Algorithm {
			continue
		}
		if payload, err := jws.Verify(key); err == nil {
			return payload, true
		}
	}
	return nil, false
}

// unavailable returns a retryable error if a token cannot be checked because its key is not cached and the last fetch
// failed. Such a token may well be valid.
func (k *keySet) unavailable(jwt string) *errs.Error {
	jws, err := jose.ParseSignedCompact(jwt, algorithms)
	if err != nil {
		return nil
	}
	id := jws.Signatures[0].Header.KeyID
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.backoff == 0 || slices.ContainsFunc(k.keys, func(key jose.JSONWebKey) bool { return id == "" || key.KeyID == id }) {
		return nil
	}
	e := errs.Of(errs.IssuerUnavailable)
	e.RetryAfter = max(k.tried.Add(k.backoff).Sub(k.now()), 0)
	return e
}

// refreshStale refetches keys older than keysFresh. It does not wait for another request's fetch: the cached keys stay usable.
func (k *keySet) refreshStale(ctx context.Context) {
	due := func() bool {
		k.mu.Lock()
		defer k.mu.Unlock()
		return len(k.keys) > 0 && k.now().Sub(k.fetched) > keysFresh && k.now().Sub(k.tried) >= keysEvery
	}
	if !due() {
		return
	}
	select {
	case k.gate <- struct{}{}:
		defer func() { <-k.gate }()
		if due() {
			k.update(ctx)
		}
	default:
	}
}

// refreshMissing refetches the keys for a token that none of them verifies, unless the last fetch is too recent. It reports
// whether it is worth verifying again.
func (k *keySet) refreshMissing(ctx context.Context) bool {
	asked := k.now()
	select {
	case k.gate <- struct{}{}:
		defer func() { <-k.gate }()
	case <-ctx.Done():
		return false
	}
	k.mu.Lock()
	interval := keysEvery
	if k.backoff > 0 {
		interval = k.backoff
	}
	recent, fetched := !k.tried.IsZero() && k.now().Sub(k.tried) < interval, k.fetched
	k.mu.Unlock()
	if recent {
		return !fetched.Before(asked) // another request fetched the keys while this one waited
	}
	return k.update(ctx)
}

// update fetches the issuer's keys and records the result. The caller holds the fetch lock, gate.
func (k *keySet) update(ctx context.Context) bool {
	// Ignore this request's cancellation, because other requests may be waiting for the same fetch of signing keys.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), fetchTimeout)
	defer cancel()
	keys, err := k.fetch(ctx)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.tried = k.now()
	if err != nil {
		k.backoff = min(max(2*k.backoff, keysRetry), keysRetryMax)
		k.log.Warn("cannot fetch the OIDC issuer's keys", "issuer", k.issuer, "cached_keys", len(k.keys), "retry_after", k.backoff, "error", err)
		return false
	}
	if k.backoff > 0 {
		k.log.Info("fetched the OIDC issuer's keys after a failure", "issuer", k.issuer, "keys", len(keys))
	}
	k.keys, k.fetched, k.backoff = keys, k.tried, 0
	return true
}

func (k *keySet) fetch(ctx context.Context) ([]jose.JSONWebKey, error) {
	address := k.url
	if address == "" {
		var discovery struct {
			Issuer  string `json:"issuer"`
			JWKSURL string `json:"jwks_uri"`
		}
		if err := k.get(ctx, strings.TrimSuffix(k.issuer, "/")+"/.well-known/openid-configuration", &discovery); err != nil {
			return nil, err
		}
		if discovery.Issuer != k.issuer {
			return nil, fmt.Errorf("the discovery document names another issuer, %q", discovery.Issuer)
		}
		if err := checkURL(discovery.JWKSURL); err != nil {
			return nil, err
		}
		address = discovery.JWKSURL
	}
	var raw struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if err := k.get(ctx, address, &raw); err != nil {
		return nil, err
	}
	var keys []jose.JSONWebKey
	for _, text := range raw.Keys {
		// Parse each key separately, so that an unsupported one does not invalidate the others.
		var key jose.JSONWebKey
		if json.Unmarshal(text, &key) == nil && key.Valid() && key.IsPublic() && (key.Use == "" || key.Use == "sig") {
			keys = append(keys, key)
		}
	}
	if len(keys) == 0 {
		return nil, errors.New("the JWKS has no usable signing key")
	}
	return keys, nil
}

func (k *keySet) get(ctx context.Context, address string, document any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return err
	}
	res, err := k.client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s returned %s", address, res.Status)
	}
	data, err := io.ReadAll(io.LimitReader(res.Body, fetchBytesMax+1))
	if err != nil {
		return err
	}
	if len(data) > fetchBytesMax {
		return fmt.Errorf("%s: the document has more than %d bytes", address, fetchBytesMax)
	}
	return json.Unmarshal(data, document)
}
