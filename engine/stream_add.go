package engine

import "tercet.dev/tercet/internal/errs"

// applyStreamAdd applies one or more XADDs to one key. The records are at the end of the command
// and are stored unchanged.
func applyStreamAdd(sh *shardState, in *reader, end uint32, res *Result) error {
	var v addView
	v.parse(in)
	sh.Publisher.beginPublish()
	var rec record
	for n := 0; n == 0 || len(in.Rest) > 0; n++ {
		start := end - uint32(len(in.Rest))
		v.record(in, n, &rec)
		if in.Failed {
			break
		}
		if code := sh.Publisher.addRecord(&rec, start, end-uint32(len(in.Rest))-start); res.Code == errs.OK {
			res.Code = code
		}
	}
	switch {
	case in.Err() != nil:
		res.Code = errs.BadRequest
	case v.by == AddExplicit && v.id == StreamID{}:
		res.Code = errs.StreamIDZero
	case v.flags&(recordDeployment|recordDefault) != 0 || v.by != AddAuto && v.flags&(recordKey|recordDelay) != 0:
		res.Code = errs.BadRequest
	case v.flags&recordLarge != 0:
		return applyLargeAdd(sh, &v, &rec, res)
	}
	if res.Code != errs.OK {
		return nil
	}
	return add(sh, &v, res)
}

// applyLargeAdd adds an entry whose fields were uploaded in parts, and ends the upload.
func applyLargeAdd(sh *shardState, v *addView, rec *record, res *Result) error {
	l := rec.large(0)
	u := sh.Uploads.uploads[l.Upload]
	switch {
	case u == nil || u.topic != 0:
		res.Code = errs.UploadNotFound
		return nil
	case l.Parts != u.parts || l.Bytes != u.bytes || l.CRC != u.crc:
		res.Code = errs.Conflict
		return nil
	}
	if res.Code == errs.OK {
		if err := add(sh, v, res); err != nil {
			return err
		}
	}
	sh.Uploads.endLarge(u, sh.Topics.topics[string(v.key)], sh.Publisher.heads[0].retention, res)
	return nil
}

// add appends the entries that addRecord has collected.
func add(sh *shardState, v *addView, res *Result) error {
	t := sh.Topics.topics[string(v.key)]
	if t == nil {
		switch {
		case sh.Keyspace.holdsValue(string(v.key), sh.stamp.Cluster):
			res.Code = errs.WrongType
		case v.noCreate:
			res.Code = errs.TopicNotFound
		}
		if res.Code != errs.OK {
			return nil
		}
	}
	var last StreamID
	if t != nil {
		last = t.last
	}
	id, code := addID(v.by, v.id, last)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	if t == nil {
		if t, code = sh.ensureTopic(v.key); code != errs.OK {
			res.Code = code
			return nil
		}
	}
	publish := sh.Publisher.publishAt
	if len(sh.Publisher.heads) > 1 && t.settings != (TopicSettings{}) {
		publish = sh.Publisher.publishEach
	}
	if err := publish(t, id, res); err != nil || res.Code != errs.OK {
		return err
	}
	if p := &res.Published; len(p.Kinds) == 1 && p.Kinds[0] == KindDuplicate {
		b, i, err := sh.Topics.byID(t, p.Originals[0])
		if err == nil && b != nil {
			p.Stream = b.streamOf(i)
		}
		return err // nothing was added, so nothing is trimmed
	}
	if v.trim.By == TrimNone {
		return nil
	}
	_, err := trim(sh.Groups, t, &v.trim)
	return err
}

// addID returns the ID of an entry that follows last, or 0-0 if the topic chooses it.
func addID(by AddID, id, last StreamID) (StreamID, errs.Code) {
	switch {
	case last == StreamIDMax:
		return id, errs.StreamExhausted
	case by == AddAuto:
		return StreamID{}, errs.OK
	case by == AddAutoSeq && id.Ms == last.Ms:
		id.Seq = last.Seq + 1 // overflow gives 0, which is rejected below
	case by == AddAutoSeq:
		id.Seq = 0
	}
	if !less(last, id) {
		return id, errs.StreamIDTooLow
	}
	return id, errs.OK
}

func applyStreamSetID(sh *shardState, c *StreamSetID, res *Result) error {
	t, code := sh.Keyspace.findStream(c.Key)
	if t == nil {
		res.Code = code
		return nil
	}
	now := sh.stamp.Cluster
	length, err := sh.Topics.length(t, now)
	if err != nil {
		return err
	}
	if less(c.ID, t.maxDeleted) {
		res.Code = errs.StreamIDDeleted
		return nil
	}
	if length > 0 {
		b, i, err := sh.Topics.lastLive(t, nil, t.next, now)
		if err != nil {
			return err
		}
		if b != nil && less(c.ID, b.streamOf(i)) {
			res.Code = errs.StreamIDTooLow
			return nil
		}
		if c.EntriesAdded >= 0 && uint64(c.EntriesAdded) < length {
			res.Code = errs.StreamCountTooLow
			return nil
		}
	}
	if !idsLeft(c.ID, sh.Publisher.idsNeeded(t, 0)) {
		res.Code = errs.StreamExhausted
		return nil
	}
	if less(c.ID, t.last) {
		// The entries above the new last ID were trimmed or have expired.
		t.rewound = true
	}
	t.last = c.ID
	if c.EntriesAdded >= 0 {
		t.added = uint64(c.EntriesAdded)
	}
	if c.MaxDeleted != (StreamID{}) {
		t.maxDeleted = c.MaxDeleted
	}
	sh.Topics.markChanged(t)
	return nil
}
