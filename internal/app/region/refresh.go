package region

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/forward"
)

// This file keeps the stored copy of a neighbour's policy current.

// followerPolls is how many polls of the leader there are to one of a follower. Followers poll because the
// leader alone may be cut off from the neighbour.
const followerPolls = 10

func (n *Neighbour) keepPolicy(ctx context.Context, leading bool) {
	var reported string
	for leading || sleep(ctx, (followerPolls-1)*pollEvery) {
		err := n.Refresh(ctx)
		if err != nil && leading && n.responds() && ctx.Err() == nil && err.Error() != reported {
			reported = err.Error()
			n.log.Warn("cannot update the neighbour's policy", "error", err)
		}
		if !sleep(ctx, pollEvery) {
			return
		}
	}
}

// Refresh stores the policy of the neighbour's first cell. If it cannot, it stores the latest copy that
// another cell has, and still returns an error.
func (n *Neighbour) Refresh(ctx context.Context) error {
	targets := slices.DeleteFunc(n.targets(rootTopic), func(t target) bool { return t.Probe == nil })
	if len(targets) == 0 {
		return errDown
	}
	slices.SortStableFunc(targets, func(a, b target) int { return cmp.Compare(a.cell(), b.cell()) })
	err := n.update(ctx, func(stored Entries) (Entries, error) { return n.fetchCurrent(ctx, targets, stored) })
	if err == nil {
		return nil
	}
	for _, t := range slices.CompactFunc(targets, func(a, b target) bool { return a.cell() == b.cell() }) {
		_ = n.update(ctx, func(stored Entries) (Entries, error) { // a cell refuses if its copy is older
			var cluster clusterPolicy
			if json.Unmarshal(stored[clusterKey], &cluster) != nil {
				return n.fetch(ctx, t, "known="+Entries{}.Digest())
			} else if t.cell() == unknownCell {
				return nil, nil
			}
			return n.fetch(ctx, t, known(stored)+"&since="+url.QueryEscape(cluster.Version))
		})
	}
	return err
}

// known returns the query for the current policy. The digest of no entries would accept any copy.
func known(stored Entries) string {
	if len(stored) == 0 {
		return ""
	}
	return "known=" + stored.Digest()
}

// fetch returns nil if the policy is the known one.
func (n *Neighbour) fetch(ctx context.Context, t target, query string) (fetched Entries, _ error) {
	err := n.call(ctx, t.url, http.MethodGet, "/v1/regions/"+n.Region+"/policy?"+query, &fetched)
	return fetched, err
}

func (n *Neighbour) fetchCurrent(ctx context.Context, targets []target, stored Entries) (fetched Entries, err error) {
	for i, t := range targets {
		if t.cell() == unknownCell {
			return n.fetchFromOlderRelease(ctx, targets[i:], stored)
		}
		if fetched, err = n.fetch(ctx, t, known(stored)); err == nil {
			break
		}
	}
	return fetched, err
}

// rootTopic is a topic that nobody moves, so it is in the first cell.
const rootTopic = "tercet-first-cell"

// fetchFromOlderRelease is fetchCurrent for nodes up to 0.4.0, which serve their own cell's copy. If one
// differs, it asks a node that reaches the first cell: only such a node gets as far as rejecting a
// relocation without a body.
func (n *Neighbour) fetchFromOlderRelease(ctx context.Context, targets []target, stored Entries) (Entries, error) {
	if !slices.ContainsFunc(targets, func(t target) bool {
		fetched, err := n.fetch(ctx, t, known(stored))
		return fetched != nil || err != nil
	}) {
		return nil, nil
	}
	for _, t := range targets {
		limited, cancel := context.WithTimeout(ctx, probeTimeout)
		res, err := n.attempt(limited, t, &forward.Request{
			Home: n.Region, Method: http.MethodPost, Path: rootTopic + "/batch", Header: http.Header{forward.HeaderRelocation: {"true"}},
		})
		cancel()
		if err == nil && (res.Status == http.StatusBadRequest || res.Status == http.StatusUnsupportedMediaType) {
			return n.fetch(ctx, t, known(stored))
		}
		n.demote(t.endpoint, rootTopic)
	}
	return nil, errs.New(errs.CellUnavailable, "no node reaches the first cell")
}

// update stores what fetch returns, unless that is nil. It starts again if another update has intervened.
func (n *Neighbour) update(ctx context.Context, fetch func(stored Entries) (Entries, error)) error {
	for {
		stored, revision, err := readTable(n.policyTable(), n.router.linearizable(ctx))
		if err != nil {
			return err
		}
		fetched, err := fetch(stored)
		if err != nil || fetched == nil {
			return err
		}
		if err := n.store(ctx, stored, fetched, revision); errs.CodeOf(err) != errs.Conflict {
			return err
		}
	}
}

// store writes the differences between two writes of the cluster entry, each conditional on its revision.
// The first raises the version, and the second covers all changes. A new policy counts from the second on.
func (n *Neighbour) store(ctx context.Context, stored, fetched Entries, revision uint64) error {
	var keys []string
	if revision != 0 {
		keys = append(keys, clusterKey)
	}
	for key := range stored {
		if fetched[key] == nil {
			keys = append(keys, key)
		}
	}
	for _, key := range slices.Backward(slices.Sorted(maps.Keys(fetched))) { // strict topics first, in case the table fills
		if key != clusterKey && !bytes.Equal(stored[key], fetched[key]) {
			keys = append(keys, key)
		}
	}
	for _, key := range append(keys, clusterKey) {
		d := &engine.Document{Table: n.policyTable(), Key: key, Value: fetched[key], Delete: fetched[key] == nil}
		if key == clusterKey {
			d.IfRevision, d.IfAbsent = revision, revision == 0
		}
		reply, err := n.router.propose(ctx, d)
		if err != nil && errs.CodeOf(err) != errs.NotFound {
			return fmt.Errorf("store %s: %w", key, err)
		}
		if key == clusterKey {
			revision = reply.Revision
		}
	}
	return nil
}
