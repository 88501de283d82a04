package region

import (
	"context"
	"net/http"
	"slices"
	"sync"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/forward"
	"tercet.dev/tercet/server/wire"
)

// ResidencyTable has a document for each local topic with strict residency.
const ResidencyTable = "residency"

// strictTopic reports whether a local topic has strict residency of its own.
func strictTopic(topic string, query func(engine.Query) (engine.Answer, error)) (bool, error) {
	answer, err := query(engine.Query{Kind: engine.QueryDocuments, Table: ResidencyTable, Key: topic})
	return len(answer.Documents) > 0, err
}

// CheckHandOver returns an error if messages of a local topic must not be sent to a neighbour. It needs no quorum.
func (r *Router) CheckHandOver(topic string) *errs.Error {
	strict, err := strictTopic(topic, r.node.StaleQuery)
	if err != nil {
		return errs.Of(errs.NoLeader).With(err)
	}
	if strict {
		return forward.StrictError(r.o.Region, "the topic")
	}
	return nil
}

// Residency returns the residency in force for a local topic, which need not exist.
func (r *Router) Residency(ctx context.Context, topic string) (wire.Residency, error) {
	strict, err := strictTopic(topic, r.linearizable(ctx))
	return wire.Residency{Residency: residency(strict || r.o.Strict)}, err
}

// SetResidency changes the residency of a local topic and has the neighbours fetch the new policy.
func (r *Router) SetResidency(ctx context.Context, topic string, strict bool) (wire.Residency, error) {
	change := &engine.Document{Table: ResidencyTable, Key: topic, Delete: !strict}
	if strict {
		change.Value = []byte("{}")
	}
	if _, err := r.propose(ctx, change); err != nil && errs.CodeOf(err) != errs.NotFound {
		return wire.Residency{}, err
	}
	unconfirmed := make([]string, len(r.neighbours))
	var calls sync.WaitGroup
	for i, n := range r.neighbours {
		calls.Go(func() {
			if !n.announce(ctx) {
				unconfirmed[i] = n.Region
			}
		})
	}
	calls.Wait()
	unconfirmed = slices.DeleteFunc(unconfirmed, func(region string) bool { return region == "" })
	return wire.Residency{Residency: residency(strict || r.o.Strict), Unconfirmed: unconfirmed}, nil
}

// announce has each of the neighbour's cells fetch the local policy, and reports whether all did.
func (n *Neighbour) announce(ctx context.Context) bool {
	confirmed := map[uint16]bool{}
	for _, t := range n.targets("") {
		if !confirmed[t.cell()] && n.call(ctx, t.url, http.MethodPost, "/v1/regions/"+n.router.o.Region+"/refresh", nil) == nil {
			confirmed[t.cell()] = true
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(confirmed) > 0 && !slices.ContainsFunc(n.endpoints, func(e *endpoint) bool {
		return e.probe.cell() != unknownCell && !confirmed[e.probe.cell()]
	})
}
