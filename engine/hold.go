package engine

import (
	"encoding/binary"
	"time"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// CmdHold publishes a message and leases it to its sender.
const CmdHold Kind = 40

// Hold publishes one message and receives it by ID in the same step, so that no other consumer of the group can take it first. The result
// is that of the publish. If that succeeds, Codes holds the outcome of the receive, and Deliveries the lease if there is one.
type Hold struct {
	Topic, Group string
	Visibility   time.Duration // whole seconds, > 0
	By           string        // as in Receive
	// Publish is a Publish of one message, or an UploadCommit, to Topic.
	Publish Command
}

// Kind implements Command.
func (c *Hold) Kind() Kind { return CmdHold }

// AppendTo implements Command.
func (c *Hold) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdHold), commandVersion)
	b = codec.AppendBytes(codec.AppendBytes(b, c.Topic), c.Group)
	b = codec.AppendBytes(binary.AppendUvarint(b, seconds(c.Visibility)), c.By)
	return c.Publish.AppendTo(b)
}

// hold parses a Hold into its receive and its publish. The publish is returned both encoded and decoded.
func (r *reader) hold() (v receiveIDView, encoded []byte, publish Command) {
	v = receiveIDView{topic: r.Bytes(), group: r.Bytes(), visibility: int64(r.UpTo(visibilityLimit)) * 1000, by: r.Bytes()}
	encoded = r.Take(uint64(len(r.Rest)))
	if len(encoded) > 0 && (Kind(encoded[0]) == CmdPublish || Kind(encoded[0]) == CmdUploadCommit) {
		publish, _ = DecodeCommand(encoded)
	}
	if p, ok := publish.(*Publish); publish == nil || ok && len(p.Messages) != 1 || v.visibility == 0 || len(v.by) > limits.NameBytesMax {
		r.Fail()
	}
	return v, encoded, publish
}

func decodeHold(r *reader) Command {
	v, _, publish := r.hold()
	return &Hold{Topic: string(v.topic), Group: string(v.group), Visibility: time.Duration(v.visibility) * time.Millisecond, By: string(v.by), Publish: publish}
}

func applyHold(sh *shardState, r reader, end uint32, res *Result) error {
	v, publish, _ := r.hold()
	if r.Err() != nil || sh.level < KeyLevel {
		res.Code = errs.BadRequest
		return nil
	}
	if err := command(sh, publish, end-uint32(len(publish)), res); err != nil || res.Code != errs.OK {
		return err
	}
	received := Result{Code: errs.Duplicate}
	if v.id = res.Published.ID(0); v.id.Kind != KindDuplicate {
		if err := receiveID(sh, &v, &received); err != nil {
			return err
		}
	}
	res.Codes, res.Deliveries = []errs.Code{received.Code}, received.Deliveries
	return nil
}
