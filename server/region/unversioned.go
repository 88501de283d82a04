package region

import (
	"context"
	"crypto/sha256"
	"hash"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/wire/forward"
)

// This file orders the cells' copies of a policy where versions cannot: with a region up to release 0.4.0
// on either side, and with a home below feature level 5.

// Such a neighbour sends only the digest of its policy. The home therefore varies the entry nonceKey, which
// sorts last, until the digest says whether every cell has copied that policy. If so, no copy is older.
const nonceKey = "~nonce"

func marked(digest string) bool { return strings.HasPrefix(digest, "000") }

// withMark returns the policy with a digest for which marked returns want, if a table has room for the nonce.
func (e Entries) withMark(want bool) Entries {
	rest, out := sha256.New(), maps.Clone(e)
	for nonce, digest := 0, e.digest(rest); marked(digest) != want && len(e) < limits.DocumentsPerTableMax; nonce++ {
		h, _ := rest.(hash.Cloner).Clone() // SHA-256 supports it
		out[nonceKey] = encode(nonce)
		digest = Entries{nonceKey: out[nonceKey]}.digest(h)
	}
	return out
}

// with returns the policy with another version and holders, unless its cluster entry would be too large.
func (e Entries) with(version string, holders []string) Entries {
	c, out := e.cluster(), maps.Clone(e)
	if c.Version != version || !slices.Equal(c.Holders, holders) {
		c.Version, c.Holders = version, holders
		if value := encode(c); len(value) <= limits.DocumentBytesMax {
			out[clusterKey] = value
		}
	}
	return out
}

// sameRules reports whether two policies differ at most in what orders them.
func sameRules(a, b Entries) bool {
	a, b = a.with("", nil), b.with("", nil)
	delete(a, nonceKey)
	delete(b, nonceKey)
	return maps.EqualFunc(a, b, slices.Equal)
}

// A survey has the copies of the nodes that cannot compare versions. The copy of a serving node only
// advances, so that of a holder, a node that has served the stored policy, is never older.
type survey struct {
	*Neighbour
	// known is the stored policy without its holders.
	known   Entries
	holders []string
	// copies are by URL.
	copies map[string]Entries
}

func (n *Neighbour) survey(ctx context.Context, targets []target, stored Entries) *survey {
	c := stored.cluster()
	s := &survey{n, stored.with(c.Version, nil), c.Holders, map[string]Entries{}}
	targets = slices.DeleteFunc(slices.Clone(targets), func(t target) bool { return t.cell() == 0 || t.cell() != unknownCell && c.Version != "" })
	copies, failures := network.Each(targets, func(t target) (Entries, error) {
		return n.fetch(ctx, t, s.known, "since="+url.QueryEscape("{}")) // the lowest version
	})
	for i, t := range targets {
		if failures[i] == nil {
			s.copies[t.url] = copies[i]
		}
	}
	return s
}

// fetchCurrent returns the policy of a node that reaches the first cell, unless all have the known one. Only
// such a node gets as far as rejecting a relocation without a body, to a topic that nobody moves.
func (s *survey) fetchCurrent(ctx context.Context, targets []target) (Entries, error) {
	if len(s.known) > 0 && !slices.ContainsFunc(targets, func(t target) bool { return !sameRules(s.copies[t.url], s.known) }) {
		return s.known, nil
	}
	limited, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	responses, _ := network.Each(targets, func(t target) (*forward.Response, error) {
		return s.attempt(limited, t, &forward.Request{
			Home: s.Region, Method: http.MethodPost, Path: "tercet-first-cell/batch", Header: http.Header{forward.HeaderRelocation: {"true"}},
		})
	})
	var source *target
	for i, res := range responses {
		t, reaches := &targets[i], res != nil && (res.Status == http.StatusBadRequest || res.Status == http.StatusUnsupportedMediaType)
		// A cell may be a moment behind the first, so prefer a holder, and one whose copy has advanced.
		if reaches && (source == nil || slices.Contains(s.holders, t.url) && !s.advanced(source.url)) {
			source = t
		}
	}
	if source == nil {
		return nil, errs.New(errs.CellUnavailable, "no node reaches the first cell")
	}
	return s.fetch(ctx, *source, s.known, "current=true")
}

// advanced reports whether a node's copy is later than the known policy, provided that the node serves.
func (s *survey) advanced(node string) bool {
	return s.copies[node] != nil && (s.known[clusterKey] == nil || slices.Contains(s.holders, node)) && !sameRules(s.copies[node], s.known)
}

// laterCopy returns a copy that has advanced, or else the known policy.
func (s *survey) laterCopy(ctx context.Context) Entries {
	for node, entries := range s.copies {
		// A restored cell has the policy of its backup, and is not ready.
		if s.advanced(node) && (len(s.known) == 0 || s.call(ctx, node, http.MethodGet, "/readyz", nil) == nil) {
			return entries
		}
	}
	return s.known
}

// withHolders returns a policy as it is to be stored.
func (s *survey) withHolders(latest Entries) Entries {
	var holders []string
	if len(s.holders) > 0 && sameRules(latest, s.known) {
		holders = s.holders
	}
	for node, entries := range s.copies {
		if !slices.Contains(holders, node) && sameRules(entries, latest) {
			holders = append(holders, node)
		}
	}
	return latest.with(latest.cluster().Version, holders)
}
