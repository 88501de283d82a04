package push

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/server/internal/application"
)

// unroutedPoll is well below the shortest retention.
const unroutedPoll = 20 * time.Second

// unrouted reports whether an inventory has found messages of a deployment that no group is owed. A route's
// subscription creates its group, until the deployment has retired.
func unrouted(d *application.Deployment, g inventory.Group) bool {
	return g.Unrouted > 0 && (g.Name != "" || d.RetiredAt > 0 || !d.Takes(g.Topic, ""))
}

// An unroutedWatch gives inventory.UnroutedGroup to the topics that have an application's messages and no group,
// because only a group counts losses. It runs on each cell's leader.
type unroutedWatch struct {
	d       *Dispatcher
	members atomic.Pointer[[]member]

	mu sync.Mutex
	// searchedAt has the cluster time of the last search for each deployment.
	searchedAt map[string]int64
}

func (w *unroutedWatch) run(ctx context.Context) {
	for waitUntil(ctx, nil, time.Now().Add(unroutedPoll)) == nil {
		if err := w.pass(ctx); err != nil {
			w.d.log.Debug("cannot check the topics without a group", "error", err)
		}
	}
}

// pass searches for the deployments that have published since their last search.
func (w *unroutedWatch) pass(ctx context.Context) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	members := w.members.Load()
	if _, leads := w.d.backend.Leading(); !leads || members == nil || len(*members) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	page, err := w.d.inventoryHere(ctx, inventory.Request{Deployments: idsOf(*members)})
	if err != nil {
		return err
	}
	searchedAt := map[string]int64{}
	for i, m := range *members {
		if at, searched := w.searchedAt[m.ID]; !searched || page.Now-page.Usages[i].Idle >= at-askTimeout.Milliseconds() {
			if failed := w.search(ctx, m); failed != nil {
				err = failed
				continue
			}
		}
		searchedAt[m.ID] = page.Now
	}
	w.searchedAt = searchedAt
	return err
}

func (w *unroutedWatch) search(ctx context.Context, m member) error {
	page, err := w.d.inventoryHere(ctx, inventory.Request{Deployments: []string{m.ID}, Search: true, Groupless: true})
	if err != nil {
		return err
	}
	found := slices.DeleteFunc(page.Usages[0].Groups, func(g inventory.Group) bool { return !unrouted(m.Deployment, g) })
	return concurrently(ctx, found, func(ctx context.Context, g inventory.Group) error {
		if _, err := apply(ctx, w.d.backend, &proto.GroupSet{Topic: g.Topic, Group: inventory.UnroutedGroup, Create: true}); !missing(err) {
			return err
		}
		return nil
	})
}
