package region

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/documents"
)

// This file keeps the stored copy of a neighbour's policy current.

// followerPolls is how many polls of the leader there are to one of a follower. Followers poll because the
// leader alone may be cut off from the neighbour.
const followerPolls = 10

func (n *Neighbour) keepPolicy(ctx context.Context, leading bool) {
	var reported string
	for leading || syncutil.Sleep(ctx, (followerPolls-1)*pollEvery) {
		err := n.refresh(ctx)
		if err != nil && leading && n.responds() && ctx.Err() == nil && err.Error() != reported {
			reported = err.Error()
			n.log.Warn("cannot update the neighbour's policy", "error", err)
		}
		if !syncutil.Sleep(ctx, pollEvery) {
			return
		}
	}
}

// refresh stores the policy of the neighbour's first cell. If it cannot, it stores the latest copy that
// another cell has, and still returns an error. It starts again if another refresh intervenes.
func (n *Neighbour) refresh(ctx context.Context) error {
	for n.responds() {
		stored, revision, err := n.readPolicy(documents.Linearizable(ctx, n.router.node))
		if err != nil {
			return err
		}
		latest, notCurrent := n.fetchLatest(ctx, stored)
		if latest.Digest() != stored.Digest() {
			err = n.store(ctx, stored, latest, revision)
		}
		if errs.CodeOf(err) != errs.Conflict {
			return cmp.Or(err, notCurrent)
		}
	}
	return errDown
}

// fetchLatest returns a policy that is no older than stored, and an error unless it is the first cell's.
func (n *Neighbour) fetchLatest(ctx context.Context, stored Entries) (Entries, error) {
	targets := slices.DeleteFunc(n.targets(""), func(t target) bool { return t.probe.Load() == nil })
	slices.SortStableFunc(targets, func(a, b target) int { return cmp.Compare(a.cell(), b.cell()) })
	err := errDown
	for _, t := range targets {
		var current Entries
		if current, err = n.fetch(ctx, t, stored, "current=true"); err == nil {
			return current, nil
		}
	}
	latest := stored
	for _, t := range slices.CompactFunc(targets, func(a, b target) bool { return a.cell() == b.cell() }) {
		version := latest.cluster().Version
		if latest[clusterKey] == nil {
			version = "{}" // the lowest
		}
		if version != "" { // otherwise no copy is known to be later
			latest, _ = n.fetch(ctx, t, latest, "since="+url.QueryEscape(version)) // a cell refuses if its copy is older
		}
	}
	return latest, err
}

// fetch returns a node's policy, or known with an error.
func (n *Neighbour) fetch(ctx context.Context, t target, known Entries, query string) (fetched Entries, _ error) {
	if len(known) > 0 {
		query += "&known=" + known.Digest()
	}
	if err := n.call(ctx, t.url, http.MethodGet, "/v1/regions/"+n.Region+"/policy?"+query, &fetched); err != nil || fetched == nil {
		return known, err
	}
	return fetched, nil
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
		d := &proto.Document{Table: n.policyTable(), Key: key, Value: fetched[key], Delete: fetched[key] == nil}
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
