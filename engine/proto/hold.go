package proto

import (
	"encoding/binary"
	"time"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// CmdHold publishes a message and leases it to its sender.
const CmdHold Kind = 40

// Hold publishes one message and receives it by ID in the same step, so that no other consumer of the group can take it first. The result
// is that of the publish. If that succeeds, Codes holds the outcome of the receive, and Deliveries the lease if there is one.
type Hold struct {
	Topic, Group string
	Visibility   time.Duration // whole seconds, > 0
	By           string        // the consumer's name, as in Receive.By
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

// Hold parses a Hold into its receive and its publish. The publish is returned both encoded and decoded.
func (r *Reader) Hold() (v ReceiveIDView, encoded []byte, publish Command) {
	v = ReceiveIDView{Topic: r.Bytes(), Group: r.Bytes(), Visibility: int64(r.UpTo(visibilityLimit)) * 1000, By: r.Bytes()}
	encoded = r.Take(uint64(len(r.Rest)))
	if len(encoded) > 0 && (Kind(encoded[0]) == CmdPublish || Kind(encoded[0]) == CmdUploadCommit) {
		publish, _ = DecodeCommand(encoded)
	}
	if p, ok := publish.(*Publish); publish == nil || ok && len(p.Messages) != 1 || v.Visibility == 0 || len(v.By) > limits.NameBytesMax {
		r.Fail()
	}
	return v, encoded, publish
}

func decodeHold(r *Reader) Command {
	v, _, publish := r.Hold()
	return &Hold{Topic: string(v.Topic), Group: string(v.Group), Visibility: time.Duration(v.Visibility) * time.Millisecond, By: string(v.By), Publish: publish}
}
