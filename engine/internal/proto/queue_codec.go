package proto

import (
	"encoding/binary"
	"time"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/settings"
)

// appendMillis appends a duration in milliseconds. Retentions, delays and visibility timeouts of messages are encoded in seconds instead.
func appendMillis(b []byte, d time.Duration) []byte {
	return binary.AppendUvarint(b, uint64(max(d, 0)/time.Millisecond))
}

// Duration reads a duration in milliseconds.
func (r *Reader) Duration() time.Duration {
	return time.Duration(r.UpTo(AdvanceLimit)) * time.Millisecond
}

func appendStrings(b []byte, list []string) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, s := range list {
		b = codec.AppendBytes(b, s)
	}
	return b
}

func (r *Reader) strings() []string {
	var out []string
	for range r.Count(1) {
		out = append(out, r.Text())
	}
	return out
}

func appendIDs(b []byte, list []MessageID) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, id := range list {
		b = AppendMessageID(b, id)
	}
	return b
}

func (r *Reader) ids() []MessageID {
	var out []MessageID
	for range r.Count(4) {
		out = append(out, r.MessageID())
	}
	return out
}

// Flags packs conditions into a byte, the first into the lowest bit.
func Flags(list ...bool) byte {
	var b byte
	for i, on := range list {
		if on {
			b |= 1 << i
		}
	}
	return b
}

// AppendTo implements Command.
func (c *Document) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdDocument), commandVersion, Flags(c.IfAbsent, c.Delete))
	b = codec.AppendBytes(b, c.Table)
	b = codec.AppendBytes(b, c.Key)
	b = binary.AppendUvarint(b, c.IfRevision)
	return codec.AppendBytes(b, c.Value)
}

func (r *Reader) document() *Document {
	f := r.Flags(2)
	c := &Document{IfAbsent: f&1 != 0, Delete: f&2 != 0, Table: r.Text(), Key: r.Text(), IfRevision: r.Uvarint()}
	if v := r.Bytes(); len(v) > 0 {
		c.Value = v
	}
	return c
}

// AppendTo implements Command.
func (c *TopicSet) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdTopicSet), commandVersion)
	b = codec.AppendBytes(b, c.Topic)
	b = append(b, Flags(c.Create, c.Settings != nil))
	if c.Settings != nil {
		b = settings.AppendSelection(settings.AppendTopic(b, c.Settings), c.Only, c.Also)
	}
	return b
}

// TopicSet reads the body of a TopicSet command.
func (r *Reader) TopicSet() *TopicSet {
	c := &TopicSet{Topic: r.Text()}
	f := r.Flags(2)
	c.Create = f&1 != 0
	if f&2 != 0 {
		c.Settings = new(r.TopicSettings())
		c.Only, c.Also = settings.ReadSelection(&r.Reader, OnlyOrdered-1)
	}
	return c
}

// AppendTo implements Command.
func (c *TopicDelete) AppendTo(b []byte) []byte {
	return codec.AppendBytes(append(b, byte(CmdTopicDelete), commandVersion), c.Topic)
}

// AppendTo implements Command.
func (c *Purge) AppendTo(b []byte) []byte {
	return codec.AppendBytes(append(b, byte(CmdPurge), commandVersion), c.Topic)
}

// AppendTo implements Command.
func (c *GroupSet) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdGroupSet), commandVersion)
	b = codec.AppendBytes(b, c.Topic)
	b = codec.AppendBytes(b, c.Group)
	b = append(b, Flags(c.Create, c.Seek, c.Settings != nil), byte(c.Start.Kind))
	switch c.Start.Kind {
	case StartTime:
		b = codec.AppendVarint(b, c.Start.Time)
	case StartID:
		b = AppendStreamID(b, c.Start.ID)
	}
	if c.Settings != nil {
		b = settings.AppendSelection(settings.AppendGroup(b, c.Settings), c.Only, c.Also)
	}
	return b
}

// GroupSet reads the body of a GroupSet command.
func (r *Reader) GroupSet() *GroupSet {
	c := &GroupSet{Topic: r.Text(), Group: r.Text()}
	f := r.Flags(3)
	c.Create, c.Seek = f&1 != 0, f&2 != 0
	c.Start.Kind = StartKind(r.Byte())
	switch c.Start.Kind {
	case StartBeginning, StartEnd:
	case StartTime:
		c.Start.Time = r.Varint()
	case StartID:
		c.Start.ID = r.StreamID()
	default:
		r.Fail()
	}
	if f&4 != 0 {
		c.Settings = new(r.GroupSettings())
		c.Only, c.Also = settings.ReadSelection(&r.Reader, ^SettingMask(0))
	}
	return c
}

// AppendTo implements Command.
func (c *GroupDelete) AppendTo(b []byte) []byte {
	b = codec.AppendBytes(append(b, byte(CmdGroupDelete), commandVersion), c.Topic)
	return codec.AppendBytes(b, c.Group)
}

// AppendTo implements Command.
func (c *Parked) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdParked), commandVersion)
	b = codec.AppendBytes(b, c.Topic)
	b = codec.AppendBytes(b, c.Group)
	b = append(b, byte(c.Op), Flags(c.DryRun))
	b = binary.AppendUvarint(b, uint64(max(c.Max, 0)))
	b = binary.AppendUvarint(b, c.From)
	return c.Filter.append(b)
}

func (f *ParkedFilter) append(b []byte) []byte {
	b = appendIDs(b, f.IDs)
	b = appendStreamIDs(b, f.Streams)
	b = codec.AppendBytes(b, f.Error)
	b = codec.AppendVarint(b, f.Since)
	return codec.AppendVarint(b, f.Until)
}

func (r *Reader) parkedFilter() ParkedFilter {
	return ParkedFilter{IDs: r.ids(), Streams: r.streamIDs(), Error: r.Text(), Since: r.Varint(), Until: r.Varint()}
}

// ParkedCommand reads the body of a Parked command, which redrives or drops dead letters.
func (r *Reader) ParkedCommand() *Parked {
	c := &Parked{Topic: r.Text(), Group: r.Text(), Op: ParkedOp(r.Byte()), DryRun: r.Flags(1) != 0, Max: int(r.UpTo(1 << 31)), From: r.Uvarint()}
	c.Filter = r.parkedFilter()
	return c
}

// AppendTo implements Command.
func (c *Delayed) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdDelayed), commandVersion)
	b = codec.AppendBytes(b, c.Topic)
	b = AppendMessageID(b, c.ID)
	b = append(b, Flags(c.Cancel))
	return appendMillis(b, c.Delay)
}

// AppendTo implements Command.
func (c *UploadOpen) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdUploadOpen), commandVersion)
	b = codec.AppendBytes(b, c.Topic)
	b = codec.AppendBytes(b, c.Key)
	return codec.AppendBytes(b, c.Deployment)
}

// AppendTo implements Command.
func (c *UploadPart) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdUploadPart), commandVersion)
	b = binary.AppendUvarint(b, c.Upload)
	b = binary.AppendUvarint(b, uint64(c.Number))
	return codec.AppendBytes(b, c.Data)
}

// AppendTo implements Command.
func (c *UploadCommit) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdUploadCommit), commandVersion)
	b = binary.AppendUvarint(b, c.Upload)
	m := c.Message
	m.Body, m.Large = nil, &Large{Upload: c.Upload, Parts: c.Parts, Bytes: c.Bytes, CRC: c.CRC}
	return AppendRecord(b, &m)
}

// AppendTo implements Command.
func (c *UploadAbort) AppendTo(b []byte) []byte {
	return binary.AppendUvarint(append(b, byte(CmdUploadAbort), commandVersion), c.Upload)
}

// append appends the reference that replaces the body in a large message's record.
func (l *Large) append(b []byte) []byte {
	b = binary.AppendUvarint(b, l.Upload)
	b = binary.AppendUvarint(b, uint64(l.Parts))
	b = binary.AppendUvarint(b, uint64(max(l.Bytes, 0)))
	return binary.AppendUvarint(b, uint64(l.CRC))
}

// appendWhole appends all fields of l, for results and query answers.
func (l *Large) appendWhole(b []byte) []byte {
	b = binary.AppendUvarint(b, l.Topic)
	return append(l.append(b), Bit(l.Fields, 1))
}

func (r *Reader) large() *Large {
	return &Large{Topic: r.Uvarint(), Upload: r.Uvarint(), Parts: uint32(r.UpTo(1<<32 - 1)), Bytes: int64(r.UpTo(1 << 50)), CRC: uint32(r.UpTo(1<<32 - 1)), Fields: r.Bool()}
}

func (l *Large) size() int {
	return codec.UvarintLen(l.Upload) + codec.UvarintLen(uint64(l.Parts)) + codec.UvarintLen(uint64(max(l.Bytes, 0))) + codec.UvarintLen(uint64(l.CRC))
}

// ParseLarge decodes the body of a record that has the RecordLarge flag. It returns false if the body is malformed.
func ParseLarge(body []byte) (Large, bool) {
	r := NewReader(body)
	l := Large{Upload: r.Uvarint(), Parts: uint32(r.UpTo(1<<32 - 1)), Bytes: int64(r.UpTo(1 << 50)), CRC: uint32(r.UpTo(1<<32 - 1))}
	return l, r.Done()
}

// append appends the filter's encoding, which is part of an encoded query.
func (f *MessageFilter) append(b []byte) []byte {
	b = append(b, byte(f.State))
	b = codec.AppendVarint(b, f.Since)
	b = codec.AppendVarint(b, f.Until)
	b = codec.AppendBytes(b, f.Header)
	return codec.AppendBytes(b, f.Value)
}

func (r *Reader) messageFilter() MessageFilter {
	return MessageFilter{State: MessageState(r.Byte()), Since: r.Varint(), Until: r.Varint(), Header: r.Text(), Value: r.Text()}
}

func appendDocuments(b []byte, list []StoredDocument) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for i := range list {
		d := &list[i]
		b = codec.AppendBytes(b, d.Table)
		b = codec.AppendBytes(b, d.Key)
		b = codec.AppendBytes(b, d.Value)
		b = binary.AppendUvarint(b, d.Revision)
	}
	return b
}

func (r *Reader) documents() []StoredDocument {
	var out []StoredDocument
	for range r.Count(4) {
		d := StoredDocument{Table: r.Text(), Key: r.Text()}
		if v := r.Bytes(); len(v) > 0 {
			d.Value = v
		}
		d.Revision = r.Uvarint()
		out = append(out, d)
	}
	return out
}

func appendParked(b []byte, list []ParkedMessage) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for i := range list {
		b = appendDeliveries(b, []Delivery{list[i].Delivery})
		b = codec.AppendVarint(b, list[i].ParkedAt)
		b = append(b, byte(list[i].Reason))
		b = codec.AppendBytes(b, list[i].Error)
	}
	return b
}

func (r *Reader) parkedMessages() []ParkedMessage {
	var out []ParkedMessage
	for range r.Count(deliveryBytesMin) {
		d := r.oneDelivery()
		out = append(out, ParkedMessage{Delivery: d, ParkedAt: r.Varint(), Reason: ParkReason(r.Byte()), Error: r.Text()})
	}
	return out
}

// oneDelivery decodes a list of deliveries that must have exactly one item.
func (r *Reader) oneDelivery() Delivery {
	ds := r.deliveries()
	if len(ds) != 1 {
		r.Fail()
		return Delivery{}
	}
	return ds[0]
}

func (s *Story) append(b []byte) []byte {
	b = codec.AppendBool(b, s != nil)
	if s == nil {
		return b
	}
	b = appendDeliveries(b, []Delivery{s.Message})
	b = append(b, byte(s.State))
	b = codec.AppendVarint(b, s.VisibleAt)
	b = codec.AppendVarint(b, s.Bytes)
	b = binary.AppendUvarint(b, uint64(s.CRC))
	b = binary.AppendUvarint(b, uint64(len(s.Groups)))
	for i := range s.Groups {
		g := &s.Groups[i]
		b = codec.AppendBytes(b, g.Group)
		b = append(b, byte(g.State))
		b = binary.AppendUvarint(b, uint64(g.Count))
		for _, at := range []int64{g.LeasedAt, g.LeasedUntil, g.NextAt, g.ParkedAt} {
			b = codec.AppendVarint(b, at)
		}
		b = append(b, byte(g.Reason))
		b = codec.AppendBytes(b, g.Error)
		b = codec.AppendBytes(b, g.Consumer)
		b = codec.AppendBytes(b, g.By)
	}
	return b
}

func (r *Reader) story() *Story {
	if !r.Bool() {
		return nil
	}
	s := &Story{Message: r.oneDelivery(), State: MessageState(r.Byte()), VisibleAt: r.Varint(), Bytes: r.Varint(), CRC: uint32(r.UpTo(1<<32 - 1))}
	for range r.Count(11) {
		s.Groups = append(s.Groups, GroupStory{Group: r.Text(), State: MessageState(r.Byte()), Count: uint32(r.UpTo(1<<32 - 1)),
			LeasedAt: r.Varint(), LeasedUntil: r.Varint(), NextAt: r.Varint(), ParkedAt: r.Varint(), Reason: ParkReason(r.Byte()), Error: r.Text(), Consumer: r.Text(), By: r.Text()})
	}
	return s
}

func decodeDocument(r *Reader) Command { return r.document() }

func decodeTopicSet(r *Reader) Command { return r.TopicSet() }

func decodeTopicDelete(r *Reader) Command { return &TopicDelete{Topic: r.Text()} }

func decodePurge(r *Reader) Command { return &Purge{Topic: r.Text()} }

func decodeGroupSet(r *Reader) Command { return r.GroupSet() }

func decodeGroupDelete(r *Reader) Command { return &GroupDelete{Topic: r.Text(), Group: r.Text()} }

func decodeParked(r *Reader) Command { return r.ParkedCommand() }

func decodeDelayed(r *Reader) Command {
	return &Delayed{Topic: r.Text(), ID: r.MessageID(), Cancel: r.Flags(1) != 0, Delay: r.Duration()}
}

func decodeUploadOpen(r *Reader) Command {
	return &UploadOpen{Topic: r.Text(), Key: r.Text(), Deployment: r.Text()}
}

func decodeUploadPart(r *Reader) Command {
	return &UploadPart{Upload: r.Uvarint(), Number: uint32(r.UpTo(1<<32 - 1)), Data: r.Bytes()}
}

func decodeUploadCommit(r *Reader) Command {
	c := &UploadCommit{Upload: r.Uvarint()}
	var rec Record
	ParseRecord(r, &rec)
	l, ok := ParseLarge(rec.Body)
	if !ok || rec.Flags&RecordLarge == 0 || l.Upload != c.Upload {
		r.Fail()
		return c
	}
	c.Parts, c.Bytes, c.CRC = l.Parts, l.Bytes, l.CRC
	c.Message = rec.message()
	c.Message.Large = nil
	return c
}

func decodeUploadAbort(r *Reader) Command { return &UploadAbort{Upload: r.Uvarint()} }
