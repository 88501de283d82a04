package auth

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	"github.com/hashicorp/go-hclog"
)

// Issuer is an OpenID Connect issuer whose JWTs are accepted.
type Issuer struct {
	// Issuer is the URL that tokens carry as iss, and where the discovery document is found.
	Issuer string `yaml:"issuer"`
	// Audience must be in a token's aud claim.
	Audience string `yaml:"audience"`
	// JWKSURL is the URL of the issuer's keys. By default it comes from the discovery document.
	JWKSURL string `yaml:"jwks-url"`
	// Claims lists required claims, each with its accepted values. With Scopes it must not be nil, but it may be empty.
	Claims map[string][]string `yaml:"claims"`
	// Scopes are granted to every accepted token. ScopesClaim names a claim with further scopes, as a list or separated by spaces. Values
	// in it that are not Tercet scopes are ignored.
	Scopes      []string `yaml:"scopes"`
	ScopesClaim string   `yaml:"scopes-claim"`
	// Limits apply to each subject separately.
	Limits Limits `yaml:"limits"`
}

// Clock skew and cache limits for JWT verification.
const (
	// leeway is the clock skew allowed when checking exp and nbf.
	leeway = time.Minute
	// verifiedMax limits the number of verified JWTs in the cache.
	verifiedMax = 4096
	// verifiedFor is how long a verified JWT stays cached.
	verifiedFor = time.Minute
)

// algorithms are the accepted signature algorithms. All are asymmetric, so a public key can never be misused as an HMAC secret.
var algorithms = []jose.SignatureAlgorithm{jose.RS256, jose.ES256, jose.EdDSA}

type issuer struct {
	config   Issuer
	scopes   []Scope
	keys     *keySet
	verifier *oidc.IDTokenVerifier
	now      func() time.Time

	mu       sync.Mutex
	verified map[[sha256.Size]byte]verified
}

type verified struct {
	principal *Principal
	until     time.Time
}

func newIssuer(c Issuer, client *http.Client, now func() time.Time, log hclog.Logger) (*issuer, error) {
	if err := checkURL(c.Issuer); err != nil {
		return nil, fmt.Errorf("issuer %q: %w", c.Issuer, err)
	}
	if c.JWKSURL != "" {
		if err := checkURL(c.JWKSURL); err != nil {
			return nil, fmt.Errorf("issuer %s: jwks-url %q: %w", c.Issuer, c.JWKSURL, err)
		}
	}
	if c.Audience == "" {
		return nil, fmt.Errorf("issuer %s: audience is required: without it, tokens issued for other services would be accepted", c.Issuer)
	}
	i := &issuer{config: c, now: now, verified: make(map[[sha256.Size]byte]verified)}
	if len(c.Scopes) > 0 || c.ScopesClaim == "" {
		var err error
		if i.scopes, err = ParseScopes(c.Scopes); err != nil {
			return nil, fmt.Errorf("issuer %s: %w", c.Issuer, err)
		}
	}
	if len(c.Scopes) > 0 && c.Claims == nil {
		return nil, fmt.Errorf("issuer %s: claims is required with scopes: an audience can be shared, as by all of a team's "+
			"projects and previews. Require a claim such as the project's ID, or write `claims: {}` to accept all of its tokens", c.Issuer)
	}
	if err := c.Limits.Check(); err != nil {
		return nil, fmt.Errorf("issuer %s: %w", c.Issuer, err)
	}
	if client == nil {
		client = &http.Client{Timeout: fetchTimeout, CheckRedirect: func(r *http.Request, via []*http.Request) error {
			if len(via) > 3 {
				return errors.New("too many redirects")
			}
			return checkURL(r.URL.String())
		}}
	}
	names := make([]string, len(algorithms))
	for n, alg := range algorithms {
		names[n] = string(alg)
	}
	i.keys = &keySet{issuer: c.Issuer, url: c.JWKSURL, client: client, now: now, log: log, gate: make(chan struct{}, 1)}
	i.verifier = oidc.NewVerifier(c.Issuer, i.keys, &oidc.Config{
		ClientID: c.Audience, SupportedSigningAlgs: names,
		SkipExpiryCheck: true, // expiry is checked by this package instead, with a leeway for clock skew
	})
	return i, nil
}

// checkURL requires https, except on loopback, so that keys cannot be replaced in transit.
func checkURL(s string) error {
	if u, err := url.Parse(s); err == nil && u.Host != "" {
		ip, _ := netip.ParseAddr(u.Hostname()) // the zero address, for a host name, is not a loopback address
		if u.Scheme == "https" || u.Scheme == "http" && (u.Hostname() == "localhost" || ip.IsLoopback()) {
			return nil
		}
	}
	return errors.New("want an https URL")
}

// claimedIssuer returns a JWT's iss claim without verifying it.
func claimedIssuer(jwt string) string {
	_, rest, _ := strings.Cut(jwt, ".")
	payload, _, _ := strings.Cut(rest, ".")
	data, err := base64.RawURLEncoding.DecodeString(payload)
	if err != nil {
		return ""
	}
	var claims struct {
		Issuer string `json:"iss"`
	}
	if json.Unmarshal(data, &claims) != nil {
		return ""
	}
	return claims.Issuer
}

func (i *issuer) check(ctx context.Context, jwt string, hash [sha256.Size]byte) (*Principal, error) {
	now := i.now()
	i.mu.Lock()
	known, ok := i.verified[hash]
	i.mu.Unlock()
	if ok && now.Before(known.until) {
		return known.principal, nil
	}
	token, err := i.verifier.Verify(ctx, jwt)
	if err != nil {
		if e := i.keys.unavailable(jwt); e != nil {
			return nil, e
		}
		return nil, errCredential
	}
	claims := make(map[string]any)
	if err := token.Claims(&claims); err != nil {
		return nil, errCredential
	}
	if token.Expiry.IsZero() || !now.Before(token.Expiry.Add(leeway)) {
		return nil, errCredential
	}
	if value, present := claims["nbf"]; present {
		begin, ok := value.(float64)
		if !ok || now.Add(leeway).Before(time.Unix(int64(begin), 0)) {
			return nil, errCredential
		}
	}
	for name, allowed := range i.config.Claims {
		if !slices.ContainsFunc(texts(claims[name]), func(v string) bool { return slices.Contains(allowed, v) }) {
			return nil, errCredential
		}
	}
	scopes := i.scopes
	if i.config.ScopesClaim != "" {
		scopes = slices.Clone(scopes)
		for _, text := range texts(claims[i.config.ScopesClaim]) {
			for word := range strings.FieldsSeq(text) {
				if s, err := ParseScope(word); err == nil {
					scopes = append(scopes, s)
				}
			}
		}
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	p := &Principal{Name: i.config.Issuer + " " + token.Subject, scopes: scopes, limits: i.config.Limits}
	p.key = p.Name
	until := now.Add(verifiedFor)
	if end := token.Expiry.Add(leeway); end.Before(until) {
		until = end
	}
	if len(i.verified) >= verifiedMax {
		clear(i.verified)
	}
	i.verified[hash] = verified{p, until}
	return p, nil
}

func texts(v any) (out []string) {
	switch v := v.(type) {
	case string:
		return []string{v}
	case bool:
		return []string{fmt.Sprint(v)}
	case []any:
		for _, item := range v {
			if s, ok := item.(string); ok {
				out = append(out, s)
			}
		}
	}
	return out
}
