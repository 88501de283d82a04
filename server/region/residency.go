package region

import (
	"context"
	"net/http"
	"regexp"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/forward"
)

// ResidencyTable has a document for each local topic with strict residency.
const ResidencyTable = "residency"

// topicName matches the topics that can be published to over HTTP. Only those fail over.
var topicName = regexp.MustCompile(`^[A-Za-z0-9_-]{1,256}$`)

// CheckHandOver returns an error if messages of a local topic must not be sent to a neighbour. It needs no quorum.
func (r *Router) CheckHandOver(topic string) *errs.Error {
	strict, err := documents.Read(r.node.StaleQuery, ResidencyTable, topic)
	if err != nil {
		return errs.Of(errs.NoLeader).With(err)
	}
	if len(strict) > 0 {
		return forward.StrictError(r.o.Region, "the topic")
	}
	return nil
}

// serveResidency returns the residency in force for a local topic, which need not exist.
func (r *Router) serveResidency(c *server.Call) (int, any, error) {
	strict, err := documents.Read(documents.Linearizable(c.Context(), r.node), ResidencyTable, c.Param("topic"))
	return http.StatusOK, wire.Residency{Residency: residency(len(strict) > 0 || r.o.Strict)}, err
}

// setResidency changes the residency of a local topic and has the neighbours fetch the new policy.
func (r *Router) setResidency(c *server.Call) (int, any, error) {
	var in struct {
		Residency string `json:"residency"`
	}
	if err := c.Decode(&in); err != nil {
		return 0, nil, err
	}
	strict, ok := ParseResidency(in.Residency)
	if !ok || in.Residency == "" {
		return 0, nil, errs.New(errs.InvalidBody, "residency must be %s or %s", wire.ResidencyStrict, wire.ResidencyFailover)
	}
	ctx, change := c.Context(), &proto.Document{Table: ResidencyTable, Key: c.Param("topic"), Delete: !strict}
	if !topicName.MatchString(change.Key) {
		return 0, nil, errs.New(errs.InvalidName, "the topic's name is not valid")
	}
	if strict {
		change.Value = []byte("{}")
	}
	if _, err := r.propose(ctx, change); err != nil && errs.CodeOf(err) != errs.NotFound {
		return 0, nil, err
	}
	out := wire.Residency{Residency: residency(strict || r.o.Strict)}
	confirmed, _ := network.Each(r.neighbours, func(n *Neighbour) (bool, error) { return n.announce(ctx), nil })
	for i, n := range r.neighbours {
		if !confirmed[i] {
			out.Unconfirmed = append(out.Unconfirmed, n.Region)
		}
	}
	return http.StatusOK, out, nil
}

// announce has each of the neighbour's cells fetch the local policy, and reports whether all did.
func (n *Neighbour) announce(ctx context.Context) bool {
	confirmed := map[uint16]bool{}
	for _, t := range n.targets("") {
		if !confirmed[t.cell()] && n.call(ctx, t.url, http.MethodPost, "/v1/regions/"+n.router.o.Region+"/refresh", nil) == nil {
			confirmed[t.cell()] = true
		}
	}
	return len(confirmed) > 0 && !slices.ContainsFunc(n.endpoints, func(e *endpoint) bool {
		return e.cell() != unknownCell && !confirmed[e.cell()]
	})
}
