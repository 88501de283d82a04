package queue

import (
	"time"

	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
)

// barWindow is how long a first attempt stays barred. No request is in flight for that long.
const barWindow = 24 * time.Hour

// barScope takes the place of the deployment in the idempotency key of a bar. No header can name it.
var barScope = []byte{0}

// Bar applies a seal.Bar.
func Bar(sh *shard.Shard, v *proto.SealView, res *proto.Result) error {
	if s, sealed := sh.Documents.Seal(v.Topic); !sealed || s.Free() {
		return nil
	}
	t, code := sh.EnsureTopic(v.Topic)
	res.Code = code
	if code != errs.OK {
		return nil
	}
	keys, _ := seal.DecodeKeys(string(v.Inner)) // Parse has checked them
	for _, k := range keys {
		h := sh.Dedup.HashKey(t, barScope, []byte(k.Key))
		if _, held, err := sh.Dedup.FindKey(h, sh.Store.Stamp.Cluster); err != nil {
			return err
		} else if !held {
			sh.Dedup.HoldKey(h, 0, proto.KindPlain, sh.Store.Stamp.Cluster, barWindow.Milliseconds())
		}
	}
	return nil
}

// checkBars returns errs.Conflict if one of the pending messages has a barred idempotency key.
func checkBars(sh *shard.Shard, name []byte) (errs.Code, error) {
	if t := sh.Topics.ByName[string(name)]; t != nil {
		for key := range sh.Publisher.IdempotencyKeys {
			if _, held, err := sh.Dedup.FindKey(sh.Dedup.HashKey(t, barScope, key), sh.Store.Stamp.Cluster); held || err != nil {
				return errs.Conflict, err
			}
		}
	}
	return errs.OK, nil
}
