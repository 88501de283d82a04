// Package notify carries the pub/sub messages of scripts and transactions through the log, from which
// every node delivers them to its own subscribers.
package notify

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/feature"
)

// Kind is the kind of the engine command that carries a Message, and Level the feature level that it needs.
//
//	124 | version=1 | shard u8 | receipt | channel | payload
const (
	Kind  = 124
	Level = feature.Level7
)

// Message is the arguments of PUBLISH, or of SPUBLISH if Shard is set.
type Message struct {
	Shard            bool
	Channel, Payload []byte
	// Receipt, unless it is 0, is the number under which the publisher will ask for the count of recipients.
	Receipt uint64
}

// AppendTo appends the engine command.
func (m *Message) AppendTo(b []byte) []byte {
	b = binary.AppendUvarint(codec.AppendBool(append(b, Kind, 1), m.Shard), m.Receipt)
	return codec.AppendBytes(codec.AppendBytes(b, m.Channel), m.Payload)
}

// Read reads the body of the engine command. The message refers to the input.
func Read(r *codec.Reader) Message {
	return Message{Shard: r.Bool(), Receipt: r.Uvarint(), Channel: r.Bytes(), Payload: r.Bytes()}
}
