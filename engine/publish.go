package engine

import (
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/errs"
)

// applyPublish appends messages to a topic. end is where the command ends in the entry.
func applyPublish(sh *shard.Shard, r *proto.Reader, end uint32, res *proto.Result) error {
	name := r.Bytes()
	n := r.Count(proto.RecordBytesMin)
	sh.Publisher.BeginPublish()
	var rec proto.Record
	for range n {
		size := len(r.Rest)
		start := end - uint32(size)
		proto.ParseRecord(r, &rec)
		if r.Failed {
			break
		}
		if code := sh.Publisher.AddRecord(&rec, start, uint32(size-len(r.Rest))); code != errs.OK && res.Code == errs.OK {
			res.Code = code
		}
		if rec.Flags&proto.RecordLarge != 0 {
			res.Code = errs.BadRequest
		}
	}
	if r.Err() != nil || n == 0 {
		res.Code = errs.BadRequest
	}
	if res.Code != errs.OK {
		return nil
	}
	t, code := sh.EnsureTopic(name)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	return sh.Publisher.Publish(t, res)
}
