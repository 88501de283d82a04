package queue

import (
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Publish appends messages to a topic. end is where the command ends in the entry.
func Publish(sh *shard.Shard, r *proto.Reader, end uint32, res *proto.Result) error {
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
	if code, err := admit(sh, name); code != errs.OK || err != nil {
		res.Code = code
		return err
	}
	t, code := sh.EnsureTopic(name)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	return sh.Publisher.Publish(t, res)
}

// OpenUpload applies an UploadOpen command, which starts the upload of a large message.
func OpenUpload(sh *shard.Shard, c *proto.UploadOpen, res *proto.Result) error {
	name, key, deployment := []byte(c.Topic), []byte(c.Key), []byte(c.Deployment)
	if len(key) > limits.IdempotencyKeyBytesMax || len(deployment) > limits.NameBytesMax {
		res.Code = errs.BadRequest
		return nil
	}
	if sh.CheckRoute(name) == errs.Moved {
		res.Code = errs.Moved
		if t := sh.Topics.ByName[c.Topic]; t != nil && !sh.RefusesDuplicates(name) {
			_, err := answerDuplicate(sh, t, deployment, key, res)
			return err
		}
		return nil
	}
	var node proto.NodeID
	if in := sh.Sessions.ByID[sh.Store.Session]; in != nil {
		node = in.Node
	}
	count := 0
	for _, u := range sh.Uploads.ByID {
		if in := sh.Sessions.ByID[u.Session]; in == nil && node == "" || in != nil && in.Node == node {
			count++
		}
	}
	// The leader's own uploads belong to one transaction, whose size bounds their number.
	own := sh.Store.Level >= feature.Level5 && sh.Store.Session == 0 && len(name) == 0
	if count >= limits.UploadsPerNodeMax && !own {
		res.Code, res.RetryAfter = errs.TooManyUploads, time.Second
		return nil
	}
	t := &topic.Topic{} // the upload of a large XADD has no topic
	if len(name) > 0 {
		var code errs.Code
		old := sh.Topics.ByName[string(name)]
		if t, code = sh.EnsureTopic(name); code != errs.OK {
			res.Code = code
			return nil
		}
		sh.Topics.BeginUpload(t, old == nil)
	} else if len(key)+len(deployment) > 0 {
		res.Code = errs.BadRequest
		return nil
	}
	if duplicate, err := answerDuplicate(sh, t, deployment, key, res); duplicate || err != nil {
		return err
	}
	sh.Store.Incarnations++
	u := &upload.Upload{ID: sh.Store.Incarnations, Topic: t.Inc, Session: sh.Store.Session, Deadline: sh.Store.Stamp.Cluster + limits.UploadIdleMax.Milliseconds(), Dirty: true}
	sh.Uploads.ByID[u.ID] = u
	res.Upload = u.ID
	sh.Store.DirtyBytes.Add(64)
	return nil
}

// answerDuplicate reports whether the topic holds an upload's idempotency key, and if so sets res to the result of a duplicate publish.
func answerDuplicate(sh *shard.Shard, t *topic.Topic, deployment, key []byte, res *proto.Result) (bool, error) {
	if len(key) == 0 {
		return false, nil
	}
	original, held, err := sh.Dedup.FindKey(sh.Dedup.HashKey(t, deployment, key), sh.Store.Stamp.Cluster)
	if held {
		res.Code = errs.OK
		res.Published = proto.Published{Shard: sh.Store.Config.Shard, Index: sh.Store.Index, Pos: sh.Store.Pos, Count: 1, Kinds: []proto.MessageKind{proto.KindDuplicate}, Originals: []proto.MessageID{original}}
		sh.Store.Pos++
	}
	return held, err
}

// CommitUpload publishes a large message whose parts have been uploaded. end is where the command ends in the entry.
func CommitUpload(sh *shard.Shard, r *proto.Reader, end uint32, res *proto.Result) error {
	id := r.Uvarint()
	start, size := end-uint32(len(r.Rest)), uint32(len(r.Rest))
	var rec proto.Record
	proto.ParseRecord(r, &rec)
	l, ok := proto.ParseLarge(rec.Body)
	u := sh.Uploads.ByID[id]
	switch {
	case r.Err() != nil || !ok || rec.Flags&(proto.RecordLarge|proto.RecordFields) != proto.RecordLarge || l.Upload != id:
		res.Code = errs.BadRequest
		return nil
	case u == nil || u.Topic == 0:
		res.Code = errs.UploadNotFound
		return nil
	case l.Parts != u.Parts || l.Bytes != u.Bytes || l.CRC != u.CRC:
		res.Code = errs.Conflict
		return nil
	}
	sh.Publisher.BeginPublish()
	if res.Code = sh.Publisher.AddRecord(&rec, start, size); res.Code != errs.OK {
		return nil
	}
	t := sh.Topics.ByInc[u.Topic]
	if code, err := admit(sh, []byte(t.Name)); code != errs.OK || err != nil {
		res.Code = code
		return err
	}
	if err := sh.Publisher.Publish(t, res); err != nil || res.Code != errs.OK {
		return err
	}
	sh.Uploads.EndLarge(u, t, sh.Publisher.Records[0].Retention, res)
	return nil
}

// AbortUpload applies an UploadAbort command, which ends an upload and discards its parts.
func AbortUpload(sh *shard.Shard, c *proto.UploadAbort, res *proto.Result) {
	if !sh.Uploads.AbortUpload(c.Upload) {
		res.Code = errs.UploadNotFound
	}
}
