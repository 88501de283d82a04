package pubsub

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
	"unsafe"

	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// Transport sends a payload to the other nodes and returns the responses that arrive before ctx ends.
type Transport interface {
	Broadcast(ctx context.Context, payload []byte) [][]byte
}

// partBytes is the size of a large message's parts. Package notify describes the broadcasts.
const partBytes = 2 << 20

const (
	// timeout is how long a node may take to respond, and partTimeout how long for a large message.
	timeout, partTimeout = 500 * time.Millisecond, 5 * time.Second
	roomPoll             = 20 * time.Millisecond
)

// Relay delivers messages to the subscribers of all nodes, at most once. It counts the large
// messages that this node holds against the memory budget.
type Relay struct {
	// Missed is called when this node's subscribers may have missed a message. It must not block.
	Missed func(cause string)

	bus     *Bus
	others  Transport
	account *budget.Account
	limit   int64
	feed    *Feed // nil without a log

	mu       sync.Mutex
	arriving map[uint64]*arrival
	// readers counts the subscribers that have yet to read a large message, by its address.
	readers map[*byte]int
}

// arrival is a message of which some parts have arrived.
type arrival struct {
	channel string
	// message is nil if nobody wants it. received counts its bytes in either case.
	message  []byte
	received int
	expiry   *time.Timer
}

// NewRelay returns the relay of a bus. others is nil if there are no other nodes.
func NewRelay(bus *Bus, others Transport, memory *budget.Pool) *Relay {
	return &Relay{bus: bus, others: others, account: memory.NewAccount("Valkey subscribers"), limit: memory.Limit(),
		arriving: map[uint64]*arrival{}, readers: map[*byte]int{}, Missed: func(string) {}}
}

func appendChannel(b []byte, shard bool, channel []byte) []byte {
	kind := byte(Channel)
	if shard {
		kind = Shard
	}
	return codec.AppendBytes(append(b, kind), channel)
}

func view(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// A broadcast either asks something or carries messages. Only a node that misses the second kind is told so.
var asking, carrying = context.Background(), notify.WithMessages(context.Background())

func (r *Relay) ask(ctx context.Context, timeout time.Duration, payload []byte) [][]byte {
	if r.others == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return r.others.Broadcast(ctx, payload)
}

func (r *Relay) broadcast(ctx context.Context, timeout time.Duration, payload []byte) (subscribers int, full bool) {
	for _, response := range r.ask(ctx, timeout, payload) {
		in := codec.Reader{Rest: response}
		subscribers += int(in.UpTo(math.MaxInt32))
		full = full || in.Bool()
	}
	return subscribers, full
}

// Publish delivers a message and returns the number of its recipients. A message above
// limits.BroadcastBytesMax travels in parts.
func (r *Relay) Publish(shard bool, channel, message []byte) int {
	here, there := r.bus.Deliver(shard, view(channel), view(message)), 0
	if size := len(channel) + len(message); size <= limits.BroadcastBytesMax {
		payload := appendChannel(make([]byte, 0, size+12), shard, channel)
		there, _ = r.broadcast(carrying, timeout, append(payload, message...))
		return here + there
	}
	id, offset := rand.Uint64(), 0
	for part := range slices.Chunk(message, partBytes) {
		b := binary.LittleEndian.AppendUint64(appendChannel(append([]byte(notify.Magic), notify.OpPart), shard, channel), id)
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(len(message))), uint64(offset))
		there, _ = r.broadcast(carrying, partTimeout, append(b, part...))
		channel, offset = nil, offset+len(part)
	}
	return here + there
}

// Count returns the number of recipients that a message would have. full is set if one is on a node
// whose unread large messages exceed its budget.
func (r *Relay) Count(shard bool, channel []byte) (subscribers int, full bool) {
	here, fullHere := r.countHere(shard, view(channel))
	there, fullThere := r.broadcast(asking, timeout, appendChannel(append([]byte(notify.Magic), notify.OpCount), shard, channel))
	return here + there, fullHere || fullThere
}

func (r *Relay) countHere(shard bool, channel string) (subscribers int, full bool) {
	if shard {
		subscribers = r.bus.Subscribers(Shard, channel)
	} else {
		subscribers = len(r.bus.Subscriptions(channel))
	}
	held, _ := r.account.Held()
	return subscribers, subscribers > 0 && held > r.limit
}

// AwaitRoom waits until the recipients' nodes can take a large message, or returns false when ctx
// ends. It waits only for subscribers to read. If it waited for another node's budget, two
// publishers that each hold their own node's would deadlock.
func (r *Relay) AwaitRoom(ctx context.Context, shard bool, channel []byte) bool {
	for {
		if _, full := r.Count(shard, channel); !full {
			return true
		}
		select {
		case <-time.After(roomPoll):
		case <-ctx.Done():
			return false
		}
	}
}

// IsRelayed reports whether a broadcast is for Serve.
func IsRelayed(payload []byte) bool {
	return notify.IsPublish(payload) || bytes.HasPrefix(payload, []byte(notify.Magic))
}

// Serve handles another node's broadcast and returns the response.
func (r *Relay) Serve(payload []byte) []byte {
	rest, extended := bytes.CutPrefix(payload, []byte(notify.Magic))
	if extended && len(rest) > 0 && rest[0] == notify.OpBatch {
		return r.serveBatch(rest[1:])
	}
	if extended && len(rest) > 0 && rest[0] == notify.OpConfirm && r.feed != nil {
		return r.feed.serveConfirm(rest[1:])
	}
	in := codec.Reader{Rest: rest}
	counts := extended && in.UpTo(notify.OpPart) == notify.OpCount
	shard, channel := in.Byte() == Shard, in.Text()
	message := in.Rest
	switch {
	case in.Failed:
		return nil
	case counts:
		n, full := r.countHere(shard, channel)
		return codec.AppendBool(binary.AppendUvarint(nil, uint64(n)), full)
	case extended:
		id := in.Uint64()
		whole, lost := r.addPart(id, shard, channel, &in)
		if lost {
			r.Missed("a large message found no memory, or lacks a part")
		}
		if whole == nil {
			return nil
		}
		defer r.forget(id)
		channel, message = whole.channel, whole.message
	}
	return binary.AppendUvarint(nil, uint64(r.bus.Deliver(shard, channel, view(message))))
}

// addPart returns a message once it is complete, or reports that it is lost. One whose sender stops expires.
func (r *Relay) addPart(id uint64, shard bool, channel string, in *codec.Reader) (whole *arrival, lost bool) {
	size, offset := int(in.UpTo(limits.LargeValueBytesMax)), in.Uvarint()
	if in.Failed || len(in.Rest) == 0 {
		return nil, false
	}
	wanted := false
	var grant budget.Grant
	defer grant.Release()
	if offset == 0 {
		subscribers, _ := r.countHere(shard, channel)
		lost = subscribers > 0 && grant.Reserve(budget.Buffer(size)) != nil
		wanted = subscribers > 0 && !lost
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	a := r.arriving[id]
	if a == nil && offset == 0 {
		a = &arrival{channel: channel, expiry: time.AfterFunc(3*partTimeout, func() { r.forget(id) })}
		r.arriving[id] = a
		if wanted {
			a.message = make([]byte, 0, size)
			r.account.Charge(int64(size))
		}
	}
	if a == nil || offset != uint64(a.received) || a.message != nil && len(in.Rest) > cap(a.message)-a.received {
		return nil, true
	}
	a.expiry.Reset(3 * partTimeout)
	a.received += len(in.Rest)
	if a.message == nil {
		return nil, lost
	}
	a.message = append(a.message, in.Rest...)
	if len(a.message) < cap(a.message) {
		return nil, false
	}
	return a, false
}

func (r *Relay) forget(id uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if a := r.arriving[id]; a != nil {
		a.expiry.Stop()
		delete(r.arriving, id)
		r.account.Release(int64(cap(a.message)))
	}
}

// Retain notes that a subscriber keeps the argument of Client.Push, until Release.
func (r *Relay) Retain(message []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.readers[&message[0]]++
	if r.readers[&message[0]] == 1 {
		r.account.Charge(int64(len(message)))
		r.account.AddUnread(int64(len(message)))
	}
}

// Release undoes Retain.
func (r *Relay) Release(message []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.readers[&message[0]]--
	if r.readers[&message[0]] == 0 {
		delete(r.readers, &message[0])
		r.account.AddUnread(-int64(len(message)))
		r.account.Release(int64(len(message)))
	}
}

// RefuseMessage returns the error reply for a message that is too large, or "".
func RefuseMessage(channel, message []byte) string {
	if len(channel) > limits.BroadcastBytesMax || len(message) > limits.LargeValueBytesMax {
		return fmt.Sprintf("ERR a message may have at most %d MiB, and a channel name %d MiB",
			limits.LargeValueBytesMax>>20, limits.BroadcastBytesMax>>20)
	}
	return ""
}
