package proto

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/settings"
)

const (
	queryVersion  = 1
	answerVersion = 2
)

// AppendQuery appends the encoding of q, which a follower sends to the leader.
func AppendQuery(b []byte, q *Query) []byte {
	b = append(b, queryVersion, byte(q.Kind))
	b = codec.AppendBytes(b, q.Topic)
	b = codec.AppendBytes(b, q.Group)
	b = binary.AppendUvarint(b, uint64(max(q.Max, 0)))
	b = binary.AppendUvarint(b, q.From)
	b = codec.AppendBytes(b, q.After)
	b = AppendMessageID(b, q.ID)
	b = codec.AppendBytes(b, q.Deployment)
	b = codec.AppendVarint(b, q.Now)
	b = codec.AppendBytes(b, q.Table)
	b = codec.AppendBytes(b, q.Key)
	b = q.Filter.append(b)
	b = q.Parked.append(b)
	b = binary.AppendUvarint(b, q.DrainRate)
	b = appendMillis(b, q.Wait)
	if b = q.Stream.append(b); q.DB != 0 { // the database number is omitted if 0: nodes below feature level 3 reject it
		b = append(b, q.DB)
	}
	return b
}

// DecodeQuery decodes what AppendQuery wrote.
func DecodeQuery(b []byte) (Query, error) {
	r := NewReader(b)
	if r.Byte() != queryVersion {
		return Query{}, ErrMalformed
	}
	q := Query{Kind: QueryKind(r.Byte()), Topic: r.Text(), Group: r.Text(), Max: int(r.UpTo(1 << 31)), From: r.Uvarint(), After: r.Text(),
		ID: r.MessageID(), Deployment: r.Text(), Now: r.Varint(), Table: r.Text(), Key: r.Text(), Filter: r.messageFilter(), Parked: r.parkedFilter(),
		DrainRate: r.Uvarint(), Wait: r.Duration(), Stream: r.streamQuery()}
	if len(r.Rest) > 0 {
		if q.DB = r.Byte(); q.DB == 0 || q.DB >= kv.Databases {
			r.Fail()
		}
	}
	if err := r.Err(); err != nil {
		return Query{}, err
	}
	return q, nil
}

// AppendAnswer appends the encoding of a, which the leader sends back to a follower.
func AppendAnswer(b []byte, a *Answer) []byte {
	b = append(b, answerVersion)
	b = appendDeliveries(b, a.Messages)
	b = binary.AppendUvarint(b, uint64(len(a.Topics)))
	for i := range a.Topics {
		t := &a.Topics[i]
		b = codec.AppendBytes(b, t.Name)
		b = binary.AppendUvarint(b, t.Incarnation)
		b = binary.AppendUvarint(b, t.First)
		b = binary.AppendUvarint(b, t.Next)
		b = AppendStreamID(b, t.Last)
		b = binary.AppendUvarint(b, t.Published)
		b = binary.AppendUvarint(b, t.Bytes)
		b = binary.AppendUvarint(b, uint64(t.Groups))
		b = codec.AppendVarint(b, t.OldestAt)
		b = binary.AppendUvarint(b, t.Delayed)
		b = settings.AppendTopic(b, &t.Settings)
	}
	b = binary.AppendUvarint(b, uint64(len(a.Groups)))
	for i := range a.Groups {
		g := &a.Groups[i]
		b = codec.AppendBytes(b, g.Topic)
		b = codec.AppendBytes(b, g.Name)
		b = binary.AppendUvarint(b, g.Incarnation)
		b = AppendStreamID(b, g.Position)
		b = binary.AppendUvarint(b, g.Offset)
		b = binary.AppendUvarint(b, g.Ready)
		b = binary.AppendUvarint(b, uint64(g.Unsettled))
		b = binary.AppendUvarint(b, uint64(g.Inflight))
		b = binary.AppendUvarint(b, g.Delivered)
		b = binary.AppendUvarint(b, g.Redelivered)
		b = binary.AppendUvarint(b, g.Acknowledged)
		b = codec.AppendVarint(b, g.OldestAt)
		b = codec.AppendVarint(b, g.AgeMax)
		b = codec.AppendVarint(b, g.CountMax)
		b = binary.AppendUvarint(b, uint64(g.Parked))
		b = binary.AppendUvarint(b, g.Expiring)
		b = settings.AppendGroup(b, &g.Settings)
	}
	b = binary.AppendUvarint(b, a.Next)
	b = codec.AppendBool(b, a.More)
	b = appendDocuments(b, a.Documents)
	b = appendParked(b, a.Parked)
	b = a.Story.append(b)
	b = codec.AppendBytes(b, a.Last)
	b = codec.AppendBool(b, a.Refusal != nil)
	if a.Refusal != nil {
		b = codec.AppendBytes(b, AppendResult(nil, a.Refusal))
	}
	return appendGroupKeys(appendDead(appendGroupExtras(a.Stream.append(b), a.Groups), a.Topics), a.Keys)
}

// appendGroupExtras appends the fields of GroupInfo that feature level 4 adds, unless all are zero: older nodes reject these bytes. An
// answer with such groups has neither Topics nor Keys.
func appendGroupExtras(b []byte, groups []GroupInfo) []byte {
	if !anyGroupExtras(groups) {
		return b
	}
	for i := range groups {
		b = AppendLayers(codec.AppendVarint(AppendLost(b, &groups[i].Lost), groups[i].LostAt), groups[i].Layers)
		b = codec.AppendBool(b, groups[i].RateLimited)
	}
	return b
}

func (r *Reader) groupExtras(groups []GroupInfo) {
	if len(r.Rest) == 0 || len(groups) == 0 {
		return
	}
	for i := range groups {
		groups[i].Lost, groups[i].LostAt, groups[i].Layers = r.Lost(), r.Varint(), r.SettingsLayers()
		groups[i].RateLimited = r.Bool()
	}
	if !anyGroupExtras(groups) {
		r.Fail()
	}
}

func anyGroupExtras(groups []GroupInfo) bool {
	return slices.ContainsFunc(groups, func(g GroupInfo) bool { return g.Lost != Lost{} || g.Layers != nil || g.RateLimited })
}

// DecodeAnswer decodes what AppendAnswer wrote. Bodies point into b.
func DecodeAnswer(b []byte) (Answer, error) {
	r := NewReader(b)
	a := r.answer()
	if len(a.Topics) == 0 {
		r.groupExtras(a.Groups)
		a.Keys = r.groupKeys()
	}
	r.dead(a.Topics)
	if err := r.Err(); err != nil {
		return Answer{}, err
	}
	return a, nil
}

func (r *Reader) answer() Answer {
	if r.Byte() != answerVersion {
		r.Fail()
	}
	a := Answer{Messages: r.deliveries()}
	for range r.Count(10) {
		a.Topics = append(a.Topics, TopicInfo{Name: r.Text(), Incarnation: r.Uvarint(), First: r.Uvarint(), Next: r.Uvarint(), Last: r.StreamID(),
			Published: r.Uvarint(), Bytes: r.Uvarint(), Groups: int(r.UpTo(1 << 40)), OldestAt: r.Varint(), Delayed: r.Uvarint(), Settings: r.TopicSettings()})
	}
	for range r.Count(15) {
		a.Groups = append(a.Groups, GroupInfo{Topic: r.Text(), Name: r.Text(), Incarnation: r.Uvarint(), Position: r.StreamID(), Offset: r.Uvarint(),
			Ready: r.Uvarint(), Unsettled: int(r.UpTo(1 << 40)), Inflight: int(r.UpTo(1 << 40)), Delivered: r.Uvarint(), Redelivered: r.Uvarint(),
			Acknowledged: r.Uvarint(), OldestAt: r.Varint(), AgeMax: r.Varint(), CountMax: r.Varint(), Parked: int(r.UpTo(1 << 40)), Expiring: r.Uvarint(), Settings: r.GroupSettings()})
	}
	a.Next, a.More = r.Uvarint(), r.Bool()
	a.Documents, a.Parked, a.Story, a.Last = r.documents(), r.parkedMessages(), r.story(), r.Text()
	if r.Bool() {
		refusal := NewReader(r.Bytes())
		result := refusal.result(1) // depth 1 means that the refusal may not contain the results of a transaction
		if a.Refusal = &result; !refusal.Done() {
			r.Fail()
		}
	}
	a.Stream = r.streamAnswer()
	return a
}

// appendDead appends TopicInfo.Dead of each topic to an encoded Answer, unless all are 0. Nodes below feature level 3 reject these bytes,
// which is why Dead is 0 there.
func appendDead(b []byte, topics []TopicInfo) []byte {
	if !anyDead(topics) {
		return b
	}
	for i := range topics {
		b = binary.AppendUvarint(b, topics[i].Dead)
	}
	return b
}

func (r *Reader) dead(topics []TopicInfo) {
	if len(r.Rest) == 0 {
		return
	}
	for i := range topics {
		topics[i].Dead = r.Uvarint()
	}
	if !anyDead(topics) {
		r.Fail()
	}
}

func anyDead(topics []TopicInfo) bool {
	return slices.ContainsFunc(topics, func(t TopicInfo) bool { return t.Dead > 0 })
}
