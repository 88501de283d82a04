package admin

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// keysListed limits the message keys in each list (blocked and busiest) that listKeys returns.
const keysListed = 20

// listKeys handles GET /v1/topics/{topic}/groups/{group}/keys.
func listKeys(x *request.Context) (any, *errs.Error) {
	if e := x.NeedCluster("the list of a group's keys"); e != nil {
		return nil, e
	}
	answer, e := x.QueryInSlot(query.GroupKeys{Topic: x.Topic, Group: x.Group, Max: keysListed})
	sealer, noSealer := x.Sealer()
	e = cmp.Or(e, noSealer)
	if e != nil {
		return nil, e
	}
	list := func(least proto.KeyState) []wire.GroupKey {
		out := []wire.GroupKey{}
		for _, k := range answer.Keys {
			if k.State >= least && len(out) < keysListed {
				out = append(out, wire.GroupKey{Key: k.Key, State: k.State.String(), Ready: k.Ready, Inflight: k.Inflight, Returned: k.Waiting,
					MessageID: sealer.MessageID(k.ID), OldestAt: request.FormatTime(k.PublishedAt), DeliveryCount: k.Count, NextAt: request.FormatTime(k.NextAt), LastError: k.Error})
			}
		}
		return out
	}
	out := wire.GroupKeys{Total: answer.Total, Partial: answer.Partial}
	slices.SortStableFunc(answer.Keys, func(a, b proto.GroupKey) int {
		return cmp.Compare(b.Ready+b.Inflight+b.Waiting, a.Ready+a.Inflight+a.Waiting)
	})
	out.Busiest = list(proto.KeyActive)
	slices.SortStableFunc(answer.Keys, func(a, b proto.GroupKey) int { return cmp.Compare(b.State, a.State) })
	out.Blocked = list(proto.KeyLimited)
	return out, nil
}
