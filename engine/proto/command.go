package proto

import (
	"encoding/binary"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// commandVersion is the version byte of every command this release writes and reads.
const commandVersion = 1

// ByLevel is the feature level that introduces the fields Receive.By and ReceiveID.By (the consumer's name) and Receive.Existing (do not
// create the group).
const ByLevel = feature.Level2

// TakeBackLevel is the feature level that introduces the TakeBack operation, which undoes a delivery that no consumer saw.
const TakeBackLevel = feature.Level2

// LevelMax returns the highest feature level this release supports. Nodes report it to the leader.
func LevelMax() uint32 { return feature.Max }

// Kind implements Command.
func (c *Publish) Kind() Kind { return CmdPublish }

// Kind implements Command.
func (c *Receive) Kind() Kind { return CmdReceive }

// Kind implements Command.
func (c *ReceiveID) Kind() Kind { return CmdReceiveID }

// Kind implements Command.
func (c *Settle) Kind() Kind { return CmdSettle }

func seconds(d time.Duration) uint64 { return uint64(max(d, 0) / time.Second) }

// AppendTo implements Command.
func (c *Publish) AppendTo(b []byte) []byte {
	return appendPublishBody(append(b, byte(CmdPublish), commandVersion), c)
}

func appendPublishBody(b []byte, c *Publish) []byte {
	b = codec.AppendBytes(b, c.Topic)
	b = binary.AppendUvarint(b, uint64(len(c.Messages)))
	for i := range c.Messages {
		b = AppendRecord(b, &c.Messages[i])
	}
	return b
}

// The flag bits for Receive.Existing and Receive.Ahead.
const (
	receiveExisting = 4
	receiveAhead    = 8
)

// AppendTo implements Command.
func (c *Receive) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdReceive), commandVersion)
	b = codec.AppendBytes(b, c.Topic)
	b = codec.AppendBytes(b, c.Group)
	b = binary.AppendUvarint(b, uint64(max(c.Max, 0)))
	b = binary.AppendUvarint(b, seconds(c.Visibility))
	b = binary.AppendUvarint(b, uint64(max(c.MaxConcurrency, 0)))
	b = codec.AppendBytes(b, c.Deployment)
	return appendBy(append(b, Flags(c.Latest, c.Park, c.Existing, c.Ahead)), c.By)
}

// appendBy appends the optional consumer name. It comes last, so commands written without it still decode.
func appendBy(b []byte, by string) []byte {
	if by == "" {
		return b
	}
	return codec.AppendBytes(b, by)
}

// by decodes the optional consumer name at the end of a receive command.
func (r *Reader) by() (by []byte) {
	if len(r.Rest) == 0 {
		return nil
	}
	by = r.Bytes()
	if len(by) == 0 || len(by) > limits.NameBytesMax {
		r.Fail()
	}
	return by
}

// byLen returns the encoded length of the consumer name at the end of a receive command.
func (i *CommandInfo) byLen() int {
	if len(i.By) == 0 {
		return 0
	}
	return codec.UvarintLen(uint64(len(i.By))) + len(i.By)
}

// AppendTo implements Command.
func (c *ReceiveID) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdReceiveID), commandVersion)
	b = codec.AppendBytes(b, c.Topic)
	b = codec.AppendBytes(b, c.Group)
	b = AppendMessageID(b, c.ID)
	b = binary.AppendUvarint(b, seconds(c.Visibility))
	b = binary.AppendUvarint(b, uint64(max(c.MaxConcurrency, 0)))
	return appendBy(codec.AppendBytes(b, c.Deployment), c.By)
}

// explainedShift is the bit of a Settle's operation that says that a Postpone or Snooze has the fields of feature level 11.
const explainedShift = 7

// AppendTo implements Command.
func (c *Settle) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdSettle), commandVersion)
	b = codec.AppendBytes(b, c.Topic)
	b = codec.AppendBytes(b, c.Group)
	explained := c.Op == Postpone && c.Reason != "" || c.Op == Snooze && (c.Reason != "" || c.WholeKey)
	b = append(b, byte(c.Op)|Flags(explained)<<explainedShift)
	b = binary.AppendUvarint(b, seconds(c.Visibility))
	b = codec.AppendBytes(b, c.Deployment)
	if c.Op == Release || c.Op == Reject || c.Op == Interrupt || explained {
		b = codec.AppendBytes(b, c.Reason)
	}
	if explained && c.Op == Snooze {
		b = codec.AppendBool(b, c.WholeKey)
	}
	if c.Op == AcknowledgeCoalesced {
		b = binary.AppendUvarint(b, uint64(c.Coalesced))
	}
	b = binary.AppendUvarint(b, uint64(len(c.Receipts)))
	for i := range c.Receipts {
		b = c.Receipts[i].append(b)
	}
	return b
}

// AppendMessageID appends the binary form of id. Sealer makes the text that clients see.
func AppendMessageID(b []byte, id MessageID) []byte {
	b = binary.AppendUvarint(b, uint64(id.Shard))
	b = binary.AppendUvarint(b, id.Index)
	b = binary.AppendUvarint(b, uint64(id.Pos))
	b = append(b, byte(id.Kind))
	if id.Kind == KindDuplicate {
		b = binary.AppendUvarint(b, id.OriginalIndex)
		b = binary.AppendUvarint(b, uint64(id.OriginalPos))
		b = append(b, byte(id.OriginalKind))
	}
	return b
}

// MessageID reads what AppendMessageID wrote.
func (r *Reader) MessageID() MessageID {
	id := MessageID{Shard: uint16(r.UpTo(1<<16 - 1)), Index: r.Uvarint(), Pos: uint32(r.UpTo(1<<32 - 1)), Kind: MessageKind(r.Byte())}
	if id.Kind == KindDuplicate {
		id.OriginalIndex, id.OriginalPos, id.OriginalKind = r.Uvarint(), uint32(r.UpTo(1<<32-1)), MessageKind(r.Byte())
		if id.OriginalKind == KindDuplicate {
			r.Fail()
		}
	}
	return id
}

func (rc Receipt) append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(rc.Shard))
	b = binary.AppendUvarint(b, rc.Topic)
	b = binary.AppendUvarint(b, rc.Group)
	b = binary.AppendUvarint(b, rc.Offset)
	return binary.AppendUvarint(b, rc.Epoch)
}

// Receipt reads the binary form of a receipt.
func (r *Reader) Receipt() Receipt {
	return Receipt{Shard: uint16(r.UpTo(1<<16 - 1)), Topic: r.Uvarint(), Group: r.Uvarint(), Offset: r.Uvarint(), Epoch: r.Uvarint()}
}

// visibilityLimit bounds a visibility timeout, in seconds, so that adding it to a time cannot overflow.
const visibilityLimit = 1 << 32

// advanceLimit bounds one step of the virtual clock, in milliseconds: 100 years.
const advanceLimit = 100 * 366 * 86400 * 1000

// ReceiveView is a Receive parsed without copying: its names point into the entry. Times are in milliseconds.
type ReceiveView struct {
	Topic, Group, Deployment []byte
	By                       []byte
	Max, MaxConcurrency      int
	Visibility               int64
	Latest, Park, Existing   bool
	Ahead                    bool
}

// Parse reads the body of a Receive. An error is left in r.
func (v *ReceiveView) Parse(r *Reader) {
	v.Topic, v.Group = r.Bytes(), r.Bytes()
	v.Max = int(r.UpTo(1 << 20))
	v.Visibility = int64(r.UpTo(visibilityLimit)) * 1000
	v.MaxConcurrency = int(r.UpTo(1 << 31))
	v.Deployment = r.Bytes()
	flags := r.Flags(4)
	v.Latest, v.Park, v.Existing, v.Ahead = flags&1 != 0, flags&2 != 0, flags&receiveExisting != 0, flags&receiveAhead != 0
	v.By = r.by()
}

// ReceiveIDView is a ReceiveID parsed without copying, like ReceiveView.
type ReceiveIDView struct {
	Topic, Group, Deployment []byte
	By                       []byte
	ID                       MessageID
	MaxConcurrency           int
	Visibility               int64
}

// Parse reads the body of a ReceiveID. An error is left in r.
func (v *ReceiveIDView) Parse(r *Reader) {
	v.Topic, v.Group = r.Bytes(), r.Bytes()
	v.ID = r.MessageID()
	v.Visibility = int64(r.UpTo(visibilityLimit)) * 1000
	v.MaxConcurrency = int(r.UpTo(1 << 31))
	v.Deployment = r.Bytes()
	v.By = r.by()
}

// SettleView is a Settle parsed without copying. Its names point into the entry.
type SettleView struct {
	Topic, Group, Deployment, Reason []byte
	Op                               SettleOp
	Visibility                       int64
	Count                            int
	Coalesced                        uint32
	WholeKey                         bool
}

// Parse reads the body of a Settle up to its receipts, of which Count follow in r.
func (v *SettleView) Parse(r *Reader) {
	v.Topic, v.Group = r.Bytes(), r.Bytes()
	op := r.Byte()
	v.Op = SettleOp(op &^ (1 << explainedShift))
	explained := op>>explainedShift != 0
	v.Visibility = int64(r.UpTo(visibilityLimit)) * 1000
	v.Deployment = r.Bytes()
	if v.Op == Release || v.Op == Reject || v.Op == Interrupt || explained {
		v.Reason = r.Bytes()
	}
	if explained && v.Op == Snooze {
		v.WholeKey = r.Bool()
	}
	if explained && !v.Explained() {
		r.Fail()
	}
	if v.Op == AcknowledgeCoalesced {
		v.Coalesced = uint32(r.UpTo(1<<32 - 1))
	}
	v.Count = r.Count(5)
}

// Explained reports whether the command has the fields of feature level 11.
func (v *SettleView) Explained() bool {
	return (v.Op == Postpone || v.Op == Snooze) && (len(v.Reason) > 0 || v.WholeKey)
}

// WithPark returns a copy of an encoded Receive or StreamReadGroup with its Park flag, which makes it a long poll, set or cleared. It
// returns errs.BadRequest for a StreamReadGroup that cannot block.
func WithPark(cmd []byte, park bool) ([]byte, error) {
	info, err := Inspect(cmd)
	if err != nil || info.Kind != CmdReceive && (info.Kind != CmdStreamReadGroup || info.Topic == nil) {
		return nil, errs.Of(errs.BadRequest).With(err)
	}
	out := append([]byte(nil), cmd...)
	flags := &out[len(out)-info.byLen()-1]
	*flags &^= 2
	if park {
		*flags |= 2
	}
	return out, nil
}

// ParkStreamsMax is the maximum number of streams in a blocking StreamReadGroup.
const ParkStreamsMax = 1024

// ParkProbe converts an encoded Receive, StreamReadGroup or StreamAutoClaim to a Receive for Engine.Park, which checks whether the command
// would find no message. It returns nil if the command's result cannot be predicted without applying it.
func ParkProbe(cmd []byte) *Receive {
	info, err := Inspect(cmd)
	switch {
	case err != nil:
	case info.Kind == CmdReceive:
		c, err := DecodeCommand(cmd)
		if r, ok := c.(*Receive); ok && err == nil {
			return r
		}
	case info.Kind == CmdStreamReadGroup && info.Topic != nil:
		return &Receive{Topic: string(info.Topic), Group: string(info.Group), Max: info.Max, Park: info.Park, probe: StreamProbe{Consumer: string(info.Consumer), Others: info.Others}}
	case info.Kind == CmdStreamAutoClaim:
		c, err := DecodeCommand(cmd)
		if a, ok := c.(*StreamAutoClaim); ok && err == nil {
			return &Receive{Topic: a.Key, Group: a.Group, probe: StreamProbe{Consumer: a.Consumer, Claim: a}}
		}
	}
	return nil
}

func decodePublish(r *Reader) Command {
	p := &Publish{Topic: r.Text()}
	n := r.Count(RecordBytesMin)
	var rec Record
	for range n {
		ParseRecord(r, &rec)
		if r.Failed {
			break
		}
		p.Messages = append(p.Messages, rec.message())
	}
	return p
}

func decodeReceive(r *Reader) Command {
	var v ReceiveView
	v.Parse(r)
	return &Receive{Topic: string(v.Topic), Group: string(v.Group), Max: v.Max, Visibility: time.Duration(v.Visibility) * time.Millisecond,
		MaxConcurrency: v.MaxConcurrency, Deployment: string(v.Deployment), Latest: v.Latest, Park: v.Park, Existing: v.Existing,
		Ahead: v.Ahead, By: string(v.By)}
}

func decodeReceiveID(r *Reader) Command {
	var v ReceiveIDView
	v.Parse(r)
	return &ReceiveID{Topic: string(v.Topic), Group: string(v.Group), ID: v.ID, Visibility: time.Duration(v.Visibility) * time.Millisecond,
		MaxConcurrency: v.MaxConcurrency, Deployment: string(v.Deployment), By: string(v.By)}
}

func decodeSettle(r *Reader) Command {
	var v SettleView
	v.Parse(r)
	s := &Settle{Topic: string(v.Topic), Group: string(v.Group), Op: v.Op, Visibility: time.Duration(v.Visibility) * time.Millisecond, Deployment: string(v.Deployment), Reason: string(v.Reason), Coalesced: v.Coalesced,
		WholeKey: v.WholeKey}
	for range v.Count {
		s.Receipts = append(s.Receipts, r.Receipt())
	}
	return s
}

func inspectPublish(r Reader) (CommandInfo, error) {
	info := CommandInfo{Topic: r.Bytes(), Messages: r.Count(RecordBytesMin)}
	var rec Record
	for i := 0; i < info.Messages && !r.Failed; i++ {
		ParseRecord(&r, &rec)
	}
	return info, r.Err()
}

func inspectReceive(r Reader) (CommandInfo, error) {
	var v ReceiveView
	v.Parse(&r)
	return CommandInfo{Topic: v.Topic, Group: v.Group, Max: v.Max, Park: v.Park, By: v.By}, r.Err()
}

func inspectReceiveID(r Reader) (CommandInfo, error) {
	var v ReceiveIDView
	v.Parse(&r)
	return CommandInfo{Topic: v.Topic, Group: v.Group, By: v.By}, r.Err()
}

func inspectSettle(r Reader) (CommandInfo, error) {
	var v SettleView
	v.Parse(&r)
	for i := 0; i < v.Count && !r.Failed; i++ {
		r.Receipt()
	}
	return CommandInfo{Topic: v.Topic, Group: v.Group}, r.Err()
}
