package auth

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
	"strings"
)

// ID returns the identifier that Authenticator.Resume takes: a token's hash, or a JWT's issuer and subject. It is not a credential.
func (p *Principal) ID() string { return p.key }

// Credentials returns the current tokens and issuers, from which another region can build an equivalent Authenticator.
func (a *Authenticator) Credentials() (tokens []Token, issuers []Issuer) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(a.issuers)) {
		issuers = append(issuers, a.issuers[name].config)
	}
	return slices.Concat(a.stored, a.configured), issuers
}

// Resume returns the principal with an ID, for a publish that a trusted region authenticated earlier. It fails if the token
// has been revoked or the issuer removed, but not if the credential has expired since. The result is nil while authentication is off.
func (a *Authenticator) Resume(id string) (*Principal, error) {
	t := a.table.Load()
	if t.loaded && !t.required {
		return nil, nil
	}
	if hash, err := hex.DecodeString(id); err == nil && len(hash) == sha256.Size {
		if e := t.byHash[[sha256.Size]byte(hash)]; e != nil {
			return e.principal, nil
		}
	}
	name, _, _ := strings.Cut(id, " ")
	if i := a.issuers[name]; i != nil {
		p := &Principal{Name: id, scopes: i.scopes, limits: i.config.Limits, key: id}
		// The JWT's scopes claim is not available here, but the forwarding region has checked it. Grant Publish, and also Receive, which a
		// publisher needs to lease its own message.
		if i.config.ScopesClaim != "" {
			p.scopes = []Scope{{Access: Publish | Receive}}
		}
		return p, nil
	}
	if !t.loaded {
		return nil, notLoaded()
	}
	return nil, errCredential
}
