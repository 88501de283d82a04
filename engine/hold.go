package engine

import (
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/queue"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/errs"
)

func applyHold(sh *shard.Shard, r proto.Reader, end uint32, res *proto.Result) error {
	v, publish, _ := r.Hold()
	if r.Err() != nil || sh.Level < proto.KeyLevel {
		res.Code = errs.BadRequest
		return nil
	}
	if err := command(sh, publish, end-uint32(len(publish)), res); err != nil || res.Code != errs.OK {
		return err
	}
	received := proto.Result{Code: errs.Duplicate}
	if v.ID = res.Published.ID(0); v.ID.Kind != proto.KindDuplicate {
		if err := queue.ReceiveMessage(sh, &v, &received); err != nil {
			return err
		}
	}
	res.Codes, res.Deliveries = []errs.Code{received.Code}, received.Deliveries
	return nil
}
