package queue

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
)

// admit checks the pending publish against the topic's seal. A publish with a stale epoch is admitted if it has only duplicates.
func admit(sh *shard.Shard, name []byte) (errs.Code, error) {
	code := sh.CheckRoute(name)
	if code == errs.OK && sh.Route.First {
		return checkBars(sh, name)
	}
	if code != errs.Moved {
		return code, nil
	}
	t := sh.Topics.ByName[string(name)]
	if t == nil || sh.RefusesDuplicates(name) {
		return code, nil
	}
	n, err := sh.Publisher.CountDuplicates(t)
	if n == len(sh.Publisher.Records) {
		code = errs.OK
	}
	return code, err
}

// sealRequest asks for a topic's seal and usage, and which of some idempotency keys it holds.
// With a group, it asks for that group's token buckets.
type sealRequest struct {
	topic, group string
	seal.Request
}

type sealResult struct{ seal.State }

func (q sealRequest) run(sh *shard.Shard, now int64) (_ *sealResult, err error) {
	if sh.Store.Level < feature.Level4 {
		return nil, errs.New(errs.Unsupported, "seals need feature level %d", feature.Level4)
	}
	if q.ForOrigins {
		return q.origins(sh, now)
	}
	if q.group != "" {
		g, code := sh.Groups.Find(q.topic, q.group)
		if code != errs.OK {
			return nil, errs.Of(code)
		}
		return &sealResult{seal.State{Rates: new(g.Rates(now))}}, nil
	}
	s, _ := sh.Documents.Seal([]byte(q.topic))
	r := &sealResult{Epoch: s.Epoch, Now: now, Held: make([]bool, len(q.Keys))}
	t := sh.Topics.ByName[q.topic]
	if t == nil {
		return r, nil
	}
	r.Streamed, r.Coalesces, r.IdempotentUntil, r.KeyedUntil = t.Usage().Streamed, t.Usage().Coalesces, t.Usage().IdempotentUntil, t.Usage().KeyedUntil
	for i, k := range q.Keys {
		if r.Held[i], err = sh.Dedup.Holds(t, []byte(k.Deployment), []byte(k.Key), now); err != nil {
			return nil, err
		}
	}
	return r, nil
}

func (q sealRequest) origins(sh *shard.Shard, now int64) (_ *sealResult, err error) {
	s := seal.State{Now: now, IdempotentUntil: sh.Documents.OriginsUntil(), Held: make([]bool, len(q.Origins)),
		Evicts: sh.Documents.SealsFull()}
	for i, o := range q.Origins {
		if s.Held[i], err = sh.Dedup.HoldsOrigin(q.topic, []byte(o.Deployment), []byte(o.Key), []byte(o.ID), now); err != nil {
			return nil, err
		}
	}
	return &sealResult{State: s}, nil
}

func (r *sealResult) answer() (proto.Answer, []uint64) { return proto.Answer{Seal: &r.State}, nil }
