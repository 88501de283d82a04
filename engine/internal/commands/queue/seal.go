package queue

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto/query"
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

func describeSeal(sh *shard.Shard, r query.Seal, now int64) (s seal.State, err error) {
	if sh.Store.Level < feature.Level4 {
		return s, errs.New(errs.Unsupported, "seals need feature level %d", feature.Level4)
	}
	if r.ForOrigins {
		return heldOrigins(sh, r, now)
	}
	if r.Group != "" {
		g, code := sh.Groups.Find(r.Topic, r.Group)
		if code != errs.OK {
			return s, errs.Of(code)
		}
		return seal.State{Rates: new(g.Rates.Describe(now))}, nil
	}
	stored, _ := sh.Documents.Seal([]byte(r.Topic))
	s = seal.State{Epoch: stored.Epoch, Now: now, Held: make([]bool, len(r.Keys))}
	t := sh.Topics.ByName[r.Topic]
	if t == nil {
		return s, nil
	}
	s.Streamed, s.Coalesces, s.IdempotentUntil, s.KeyedUntil = t.Usage().Streamed, t.Usage().Coalesces, t.Usage().IdempotentUntil, t.Usage().KeyedUntil
	for i, k := range r.Keys {
		if s.Held[i], err = sh.Dedup.Holds(t, []byte(k.Deployment), []byte(k.Key), now); err != nil {
			return s, err
		}
	}
	return s, nil
}

func heldOrigins(sh *shard.Shard, r query.Seal, now int64) (_ seal.State, err error) {
	s := seal.State{Now: now, IdempotentUntil: sh.Documents.OriginsUntil(), Held: make([]bool, len(r.Origins)),
		Evicts: sh.Documents.SealsFull()}
	for i, o := range r.Origins {
		if s.Held[i], err = sh.Dedup.HoldsOrigin(r.Topic, []byte(o.Deployment), []byte(o.Key), []byte(o.ID), now); err != nil {
			return s, err
		}
	}
	return s, nil
}
