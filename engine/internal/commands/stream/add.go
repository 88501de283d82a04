package stream

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// applyAdd applies one or more XADDs to one key. The records are at the end of the command and are stored unchanged.
func applyAdd(sh *shard.Shard, in proto.Reader, end uint32, res *proto.Result) error {
	var v proto.AddView
	v.Parse(&in)
	sh.Publisher.BeginPublish()
	var rec proto.Record
	for n := 0; n == 0 || len(in.Rest) > 0; n++ {
		start := end - uint32(len(in.Rest))
		v.Record(&in, n, &rec)
		if in.Failed {
			break
		}
		if code := sh.Publisher.AddRecord(&rec, start, end-uint32(len(in.Rest))-start); res.Code == errs.OK {
			res.Code = code
		}
	}
	switch {
	case in.Err() != nil:
		res.Code = errs.BadRequest
	case v.By == proto.AddExplicit && v.ID == proto.StreamID{}:
		res.Code = errs.StreamIDZero
	case v.Flags&(proto.RecordDeployment|proto.RecordDefault) != 0 || v.By != proto.AddAuto && v.Flags&(proto.RecordKey|proto.RecordDelay) != 0:
		res.Code = errs.BadRequest
	case v.Flags&proto.RecordLarge != 0:
		return applyLargeAdd(sh, &v, &rec, res)
	}
	if res.Code != errs.OK {
		return nil
	}
	return add(sh, &v, rec.Key, res)
}

// applyLargeAdd adds an entry whose fields were uploaded in parts, and ends the upload.
func applyLargeAdd(sh *shard.Shard, v *proto.AddView, rec *proto.Record, res *proto.Result) error {
	l := rec.Large(0)
	u := sh.Uploads.ByID[l.Upload]
	switch {
	case u == nil || u.Topic != 0:
		res.Code = errs.UploadNotFound
		return nil
	case l.Parts != u.Parts || l.Bytes != u.Bytes || l.CRC != u.CRC:
		res.Code = errs.Conflict
		return nil
	}
	if res.Code == errs.OK {
		if err := add(sh, v, rec.Key, res); err != nil {
			return err
		}
	}
	sh.Uploads.EndLarge(u, sh.Topics.ByName[string(v.Key)], sh.Publisher.Records[0].Retention, res)
	return nil
}

// add appends the entries that AddRecord has collected. token is the idempotency key, if any.
func add(sh *shard.Shard, v *proto.AddView, token []byte, res *proto.Result) error {
	if sh.Keyspace.Sealed(v.Key) {
		res.Code = errs.Moved
		return nil
	}
	t := sh.Topics.ByName[string(v.Key)]
	if t == nil {
		switch {
		case sh.Keyspace.HoldsValue(string(v.Key), sh.Store.Stamp.Cluster):
			res.Code = errs.WrongType
		case v.NoCreate:
			res.Code = errs.TopicNotFound
		}
		if res.Code != errs.OK {
			return nil
		}
	}
	var last proto.StreamID
	if t != nil {
		last = t.LastID()
	}
	id, code := addID(v.By, v.ID, last)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	if t == nil {
		if t, code = sh.EnsureTopic(v.Key); code != errs.OK {
			res.Code = code
			return nil
		}
	}
	if ok, err := canTrim(sh.Groups, t, &v.Trim); !ok {
		res.Code = errs.Conflict
		return err
	}
	sh.Topics.MarkStreamed(t)
	publish, next := sh.Publisher.PublishAt, t.Next()
	if len(sh.Publisher.Records) > 1 && t.Settings != (proto.TopicSettings{}) {
		publish = sh.Publisher.PublishEach
	}
	if err := publish(t, id, res); err != nil || res.Code != errs.OK {
		return err
	}
	if p := &res.Published; len(p.Kinds) == 1 && p.Kinds[0] == proto.KindDuplicate {
		b, i, err := sh.Topics.ByID(t, p.Originals[0])
		if err == nil && b != nil {
			p.Stream = b.StreamOf(i)
		} else if err == nil {
			p.Stream, err = sh.Dedup.FindStreamID(sh.Dedup.HashKey(t, nil, token), sh.Store.Stamp.Cluster)
		}
		return err // nothing was added, so nothing is trimmed
	}
	if len(token) > 0 && len(sh.Publisher.Records) == 1 && sh.Store.Level >= feature.Level5 {
		sh.Dedup.RecordStreamID(res.Published.Stream)
	}
	var trimmed uint64
	var err error
	if v.Trim.By != proto.TrimNone {
		trimmed, err = trim(sh.Groups, t, &v.Trim)
	}
	notifyAdds(sh, t.Name, &v.Trim, t.Next()-next, trimmed)
	return err
}

// addID returns the ID of an entry that follows last, or 0-0 if the topic chooses it.
func addID(by proto.AddID, id, last proto.StreamID) (proto.StreamID, errs.Code) {
	switch {
	case last == proto.StreamIDMax:
		return id, errs.StreamExhausted
	case by == proto.AddAuto:
		return proto.StreamID{}, errs.OK
	case by == proto.AddAutoSeq && id.Ms == last.Ms:
		id.Seq = last.Seq + 1 // overflow gives 0, which is rejected below
	case by == proto.AddAutoSeq:
		id.Seq = 0
	}
	if !proto.Less(last, id) {
		return id, errs.StreamIDTooLow
	}
	return id, errs.OK
}

func applySetID(sh *shard.Shard, c *proto.StreamSetID, res *proto.Result) error {
	t, code := sh.Keyspace.FindStream(c.Key)
	if t == nil {
		res.Code = code
		return nil
	}
	now := sh.Store.Stamp.Cluster
	length, err := sh.Topics.Length(t, now)
	if err != nil {
		return err
	}
	if proto.Less(c.ID, t.MaxDeleted()) {
		res.Code = errs.StreamIDDeleted
		return nil
	}
	if length > 0 {
		b, i, err := sh.Topics.LastLive(t, nil, t.Next(), now)
		if err != nil {
			return err
		}
		if b != nil && proto.Less(c.ID, b.StreamOf(i)) {
			res.Code = errs.StreamIDTooLow
			return nil
		}
		if c.EntriesAdded >= 0 && uint64(c.EntriesAdded) < length {
			res.Code = errs.StreamCountTooLow
			return nil
		}
	}
	if !proto.IDsLeft(c.ID, sh.Publisher.IDsNeeded(t, 0)) {
		res.Code = errs.StreamExhausted
		return nil
	}
	sh.Topics.SetID(t, c)
	sh.Keyspace.NotifyStream("xsetid", c.Key)
	return nil
}
