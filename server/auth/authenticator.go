package auth

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access"
)

var errLimits = errors.New("limits must not be negative, and burst needs requests-per-second")

// Token is the stored form of a bearer token. Only the hash of its secret is kept.
type Token struct {
	Name string `json:"name" yaml:"name"`
	// SHA256 is the hash of the token's text, 64 hexadecimal digits.
	SHA256 string   `json:"sha256" yaml:"sha256"`
	Scopes []string `json:"scopes" yaml:"scopes"`
	Limits Limits   `json:"limits,omitzero" yaml:"limits"`
	// Expires is when the token stops being valid. The zero time means never.
	Expires time.Time `json:"expiresAt,omitzero" yaml:"expires"`
	// Created is when a stored token was made.
	Created time.Time `json:"createdAt,omitzero" yaml:"-"`
}

// Everything reports whether the token's scopes grant access on all topics and on the cluster itself.
func (t *Token) Everything(access Access) bool {
	scopes, err := ParseScopes(t.Scopes)
	p := &Principal{scopes: scopes}
	return err == nil && p.Allows(access, "")
}

// tokenPrefix makes a token recognisable for scanners of leaked secrets.
const tokenPrefix = "tct_"

// NewSecret returns the text of a new token: 256 random bits.
func NewSecret() string {
	var random [32]byte
	rand.Read(random[:])
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(random[:])
}

// secretBytesMin is the minimum length of a user-chosen token.
const secretBytesMin = 20

func invisible(r rune) bool { return r <= ' ' || r >= 0x7f }

// HashSecret validates a token's text and returns its SHA-256 in hexadecimal.
func HashSecret(secret string) (string, error) {
	if len(secret) < secretBytesMin || len(secret) > credentialBytesMax {
		return "", fmt.Errorf("a token must have %d to %d characters", secretBytesMin, credentialBytesMax)
	}
	if strings.ContainsFunc(secret, invisible) {
		return "", errors.New("a token must contain only visible ASCII characters")
	}
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:]), nil
}

// Check validates the token's name, hash, scopes and limits.
func (t *Token) Check() error {
	if t.Name == "" || len(t.Name) > 128 {
		return errors.New("a token's name must have 1 to 128 characters")
	}
	if strings.ContainsFunc(t.Name, invisible) || strings.ContainsAny(t.Name, `/"\`) {
		return fmt.Errorf("token name %q: want visible ASCII characters without / \" \\", t.Name)
	}
	if sum, err := hex.DecodeString(t.SHA256); err != nil || len(sum) != sha256.Size {
		return fmt.Errorf("token %s: sha256 must have 64 hexadecimal digits", t.Name)
	}
	if _, err := ParseScopes(t.Scopes); err != nil {
		return fmt.Errorf("token %s: %w", t.Name, err)
	}
	if err := t.Limits.Check(); err != nil {
		return fmt.Errorf("token %s: %w", t.Name, err)
	}
	return nil
}

// Options configure an Authenticator.
type Options struct {
	// Tokens are the tokens from the configuration file. They are valid in addition to the stored ones.
	Tokens  []Token
	Issuers []Issuer
	// Stored is set if the cluster also has a replicated token table. Until SetStored is called, authentication is assumed to be required,
	// since that table may hold tokens.
	Stored bool
	// Client fetches issuers' keys. The default has timeouts and follows no redirects to plain HTTP.
	Client *http.Client
	// Now returns the current time. The default is time.Now.
	Now func() time.Time
	// Logger receives failures to fetch an issuer's keys; the default discards them.
	Logger hclog.Logger
}

// Authenticator checks credentials. It is safe for concurrent use.
type Authenticator struct {
	now     func() time.Time
	issuers map[string]*issuer

	mu                 sync.Mutex // guards the configured and the replicated tokens, from which the lookup table is built
	configured, stored []Token
	loaded             bool    // SetStored has been called, or the cluster has no replicated token table
	lastKnown          []Token // not nil if stored tokens are known before they are loaded
	table              atomic.Pointer[table]
	source             atomic.Pointer[access.Table] // set by Follow
}

// table is an immutable snapshot of the valid tokens.
type table struct {
	// byHash is keyed by SHA-256, which an attacker cannot steer, so lookup timing reveals nothing about the tokens.
	byHash map[[sha256.Size]byte]*entry
	// required is set if requests need a credential.
	required bool
	// loaded is set once the tokens from the replicated state are included.
	loaded bool
	// lastKnown, if set, is the table for what the node serves alone until then.
	lastKnown *table
}

// tableFor returns the table that judges a request.
func (a *Authenticator) tableFor(ctx context.Context) *table {
	t := a.table.Load()
	if t.lastKnown != nil && access.Alone(ctx) {
		return t.lastKnown
	}
	return t
}

type entry struct {
	hash      [sha256.Size]byte
	principal *Principal
	expires   time.Time
}

// New returns an Authenticator for the tokens and OIDC issuers in o.
func New(o Options) (*Authenticator, error) {
	a := &Authenticator{now: o.Now, configured: o.Tokens, issuers: make(map[string]*issuer), loaded: !o.Stored}
	if a.now == nil {
		a.now = time.Now
	}
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	if err := checkTokens(o.Tokens); err != nil {
		return nil, err
	}
	for _, c := range o.Issuers {
		i, err := newIssuer(c, o.Client, a.now, o.Logger)
		if err != nil {
			return nil, err
		}
		if a.issuers[c.Issuer] != nil {
			return nil, fmt.Errorf("issuer %s is listed twice", c.Issuer)
		}
		a.issuers[c.Issuer] = i
	}
	return a, a.build()
}

func checkTokens(tokens []Token) error {
	names := make(map[string]bool)
	for i := range tokens {
		t := &tokens[i]
		if err := t.Check(); err != nil {
			return err
		}
		if names[t.Name] {
			return fmt.Errorf("token %s is listed twice", t.Name)
		}
		names[t.Name] = true
	}
	return nil
}

// SetConfigured atomically replaces the tokens from the configuration. It refuses to remove the last one, which could turn authentication
// off.
func (a *Authenticator) SetConfigured(tokens []Token) error {
	if err := checkTokens(tokens); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(tokens) == 0 && len(a.configured) > 0 {
		return errors.New("removing the last configured token needs a restart, because it may turn authentication off")
	}
	a.configured = tokens
	_ = a.build() // any error concerns a token of the replicated table, and SetStored has already reported it
	return nil
}

// SetStored replaces the tokens from the replicated table. Invalid ones are skipped and named in the error.
func (a *Authenticator) SetStored(tokens []Token) error { return a.setStored(tokens, true) }

func (a *Authenticator) setStored(tokens []Token, loaded bool) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if loaded {
		a.stored, a.loaded, a.lastKnown = tokens, true, nil
	} else {
		a.lastKnown = tokens
	}
	return a.build()
}

func (a *Authenticator) build() error {
	t, err := a.newTable(a.stored)
	t.loaded = a.loaded
	if !a.loaded && a.lastKnown != nil {
		t.lastKnown, err = a.newTable(a.lastKnown)
	}
	a.table.Store(t)
	return err
}

func (a *Authenticator) newTable(stored []Token) (*table, error) {
	t := &table{byHash: make(map[[sha256.Size]byte]*entry), loaded: true}
	t.required = len(a.configured)+len(a.issuers)+len(stored) > 0
	var problems []error
	for i, token := range slices.Concat(stored, a.configured) {
		if err := token.Check(); err != nil {
			problems = append(problems, err)
			continue
		}
		scopes, _ := ParseScopes(token.Scopes)
		e := &entry{expires: token.Expires}
		_, _ = hex.Decode(e.hash[:], []byte(token.SHA256))
		e.principal = &Principal{Name: token.Name, scopes: scopes, limits: token.Limits, key: hex.EncodeToString(e.hash[:]),
			stored: i < len(stored)}
		t.byHash[e.hash] = e
	}
	return t, errors.Join(problems...)
}

// Configured returns the tokens of the configuration.
func (a *Authenticator) Configured() []Token {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.configured)
}

// Issuers reports whether JWTs are accepted.
func (a *Authenticator) Issuers() bool { return len(a.issuers) > 0 }

// Required reports whether requests without credentials are refused.
func (a *Authenticator) Required() bool {
	t := a.table.Load()
	return t.required || !t.loaded
}

// Ready returns an error until the replicated token table, if the cluster has one, has been read.
func (a *Authenticator) Ready() error {
	if !a.table.Load().loaded {
		return notLoaded()
	}
	return nil
}

// credentialBytesMax is the maximum length of a credential.
const credentialBytesMax = 8 << 10

var errCredential = errs.Of(errs.Unauthorized)

// Authenticate returns the principal for a request's Authorization header.
func (a *Authenticator) Authenticate(r *http.Request) (*Principal, error) {
	values := r.Header["Authorization"]
	switch t := a.tableFor(r.Context()); {
	case t.loaded && !t.required:
		return nil, nil
	case len(values) == 0 && access.IsMonitor(r.Context()):
		return &Principal{Name: "doctor", scopes: []Scope{{Access: Monitor}}}, nil
	case !t.loaded && len(values) == 0:
		return nil, notLoaded()
	}
	if len(values) != 1 {
		return nil, errCredential
	}
	scheme, credential, _ := strings.Cut(values[0], " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return nil, errCredential
	}
	return a.Check(r.Context(), credential)
}

// Check returns the principal for a token or JWT. For an invalid one it returns an *errs.Error with code Unauthorized, which deliberately
// gives no reason. The error has a retryable code if the credential cannot be checked at the moment.
func (a *Authenticator) Check(ctx context.Context, credential string) (*Principal, error) {
	if len(credential) == 0 || len(credential) > credentialBytesMax {
		return nil, errCredential
	}
	t := a.tableFor(ctx)
	hash := sha256.Sum256([]byte(credential))
	if e := t.byHash[hash]; e != nil && subtle.ConstantTimeCompare(e.hash[:], hash[:]) == 1 {
		if !e.expires.IsZero() && !a.now().Before(e.expires) {
			return nil, errCredential
		}
		return e.principal, nil
	}
	if len(a.issuers) > 0 && strings.Count(credential, ".") == 2 {
		if i := a.issuers[claimedIssuer(credential)]; i != nil {
			return i.check(ctx, credential, hash)
		}
	}
	if !t.loaded || a.Ready() != nil { // the token may be newer than the last known ones
		return nil, notLoaded()
	}
	return nil, errCredential
}

// notLoaded returns a retryable error, because the credential may be a stored token that is not loaded yet.
func notLoaded() error {
	return errs.New(errs.NoLeader, "this node has not loaded the cluster's tokens yet, which needs a quorum").
		WithHint("start the nodes that are down, which /readyz names; until then the tokens that this node knew can read its status, and its data with ?stale=true")
}
