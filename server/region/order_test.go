package region

import (
	"math/rand/v2"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/wire/forward"
)

// Requests of any size and latency keep a series in order, and make no message due early or later than the relocation lasted.
func TestDueOrder(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		delay := time.Duration(1+random.IntN(30)) * time.Second
		var messages []*proto.Delivery
		now := int64(1_000_000)
		for range 40 {
			now += random.Int64N(2) * random.Int64N(700)
			m, _ := new(Router).Wrap(&forward.Envelope{Topic: "t"}, proto.NewMessage{Delay: delay, Headers: []proto.Header{{Name: proto.HeaderKey, Value: "k"}}}, 0)
			messages = append(messages, &proto.Delivery{Headers: m.Headers, PublishedAt: now})
		}
		now += random.Int64N(20_000)
		order, begun, previous := newDueOrder(), now, int64(0)
		for len(messages) > 0 {
			request := messages[:min(1+random.IntN(4), len(messages))]
			messages = messages[len(request):]
			ages := order.ages(request, now)
			arrived := now + random.Int64N(400)
			now = arrived + random.Int64N(400)
			for i, d := range request {
				m, e := new(Router).Backdate(proto.NewMessage{Delay: delay}, ages[i], &proto.TopicSettings{})
				due, original := arrived+m.Delay.Milliseconds(), d.PublishedAt+delay.Milliseconds()
				if e != nil || due < previous || due < original || due > max(original, begun)+1000+now-begun {
					t.Fatalf("seed %d: due at %d after a message due at %d; originally at %d: %v", seed, due, previous, original, e)
				}
				previous = due
				order.stored(d, ages[i], now)
			}
		}
	}
}
