package pubsub

import (
	"encoding/binary"
	"math"
	"time"

	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/internal/codec"
)

// Message is the arguments of PUBLISH, or of SPUBLISH if Shard is set.
type Message = notify.Message

// PublishAll delivers small messages in order and returns the number of recipients of each. They share a broadcast.
func (r *Relay) PublishAll(messages []Message) []int {
	if len(messages) == 1 {
		return []int{r.Publish(messages[0].Shard, messages[0].Channel, messages[0].Payload)}
	}
	recipients := make([]int, len(messages))
	payload := append([]byte(notify.Magic), notify.OpBatch)
	for i, m := range messages {
		recipients[i] = r.bus.Deliver(m.Shard, view(m.Channel), view(m.Payload))
		payload = codec.AppendBytes(appendChannel(payload, m.Shard, m.Channel), m.Payload)
	}
	// A node delivers the whole batch before it responds. If the wait ended early, the next batch
	// could overtake this one.
	for _, response := range r.ask(carrying, min(timeout*time.Duration(len(messages)), partTimeout), payload) {
		in := codec.Reader{Rest: response}
		for i := range recipients {
			recipients[i] += int(in.UpTo(math.MaxInt32))
		}
	}
	return recipients
}

func (r *Relay) serveBatch(messages []byte) (response []byte) {
	for in := (codec.Reader{Rest: messages}); len(in.Rest) > 0; {
		shard, channel, message := in.Byte() == Shard, in.Bytes(), in.Bytes()
		if in.Failed {
			break
		}
		response = binary.AppendUvarint(response, uint64(r.bus.Deliver(shard, view(channel), view(message))))
	}
	return response
}
