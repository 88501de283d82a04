package bench

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

// poolBytes limits the memory of a pool of prepared requests. It is much larger than a compression window, so repeated bodies do not
// compress.
const poolBytes = 8 << 20

// poolSize returns how many distinct requests of the given size to prepare.
func poolSize(bytes int) int { return max(8, min(8192, poolBytes/max(1, bytes))) }

// bodies makes incompressible message bodies; equal seeds give equal bodies.
type bodies struct{ r *rand.ChaCha8 }

func newBodies(seed uint64) *bodies {
	var key [32]byte
	binary.LittleEndian.PutUint64(key[:], seed)
	return &bodies{r: rand.NewChaCha8(key)}
}

func (b *bodies) next(size int) []byte {
	body := make([]byte, size)
	_, _ = b.r.Read(body) // ChaCha8.Read never fails
	return body
}

// request is a publish request that is encoded before the benchmark starts.
type request struct {
	// head is sent before body, and may be empty. It must not be modified.
	head []byte
	body []byte
	// marks are the offsets in body at which each message's sequence stamp or due time is written.
	marks []int
	// keys are the offsets of the idempotency keys in body.
	keys []int
	// bytes is the total size of the request's messages, and messages their number.
	bytes    int
	messages int
}

// keyPlaceholder is the placeholder for an idempotency key in a prepared request.
const keyPlaceholder = "key:seed:publisher:number......."

func putKey(b []byte, seed uint64, publisher uint32, number uint64) {
	copy(b[:len(keyPlaceholder)], fmt.Sprintf("%08x%08x%016x", uint32(seed), publisher, number)) //nolint:gosec // seeds fit in 32 bits
}

// requests is a workload's pool of pre-encoded publish requests, shared by its publishers.
type requests struct {
	w    Workload
	pool []request
}

// prepare builds the pool of requests. encode must keep each body contiguous in the request that it returns.
func prepare(w Workload, encode func(topic string, bodies [][]byte) request) *requests {
	source := newBodies(w.Seed)
	sizes := w.sizes()
	n := max(poolSize(int(w.MeanSize())*w.Batch), len(sizes), w.topics())
	n = (n + w.topics() - 1) / w.topics() * w.topics() // round up, so that all topics are used equally
	rs := &requests{w: w, pool: make([]request, n)}
	for i := range rs.pool {
		bodies := make([][]byte, w.Batch)
		for j := range bodies {
			bodies[j] = source.next(sizes[i%len(sizes)])
		}
		r := encode(w.TopicName(i), bodies)
		r.messages = len(bodies)
		for _, b := range bodies {
			r.bytes += len(b)
			if !w.Timed && !w.Stamped {
				continue
			}
			from := 0
			if len(r.marks) > 0 {
				from = r.marks[len(r.marks)-1] + 1
			}
			// Find the message's offset in the request by searching for its body, which is random and too long to match elsewhere by
			// chance.
			r.marks = append(r.marks, from+bytes.Index(r.body[from:], b))
		}
		if w.Keyed {
			for from := 0; ; {
				at := bytes.Index(r.body[from:], []byte(keyPlaceholder))
				if at < 0 {
					break
				}
				r.keys = append(r.keys, from+at)
				from += at + len(keyPlaceholder)
			}
		}
		rs.pool[i] = r
	}
	return rs
}

// feed is one publisher's iterator over the prepared requests.
type feed struct {
	rs    *requests
	next  int
	stamp Stamp
	own   []byte // reused copy of a prepared request, into which stamps, due times or idempotency keys are written
	keys  uint64 // number of idempotency keys generated
}

func (rs *requests) feed(i int) *feed {
	// Spread the publishers' starting positions over the pool.
	return &feed{rs: rs, next: i * len(rs.pool) / max(1, rs.w.Publishers), stamp: Stamp{Publisher: uint32(i)}}
}

// take returns the next request. Its body is valid until the next call, and the caller must not change it.
func (f *feed) take(due time.Time) request {
	r := f.rs.pool[f.next%len(f.rs.pool)]
	f.next++
	if len(r.marks)+len(r.keys) == 0 {
		return r
	}
	f.own = append(f.own[:0], r.body...)
	r.body = f.own
	f.stamp.Number++
	for _, at := range r.marks {
		if f.rs.w.Stamped {
			f.stamp.put(r.body[at:])
		} else {
			putTimeMark(r.body[at:], due)
		}
	}
	for _, at := range r.keys {
		f.keys++
		putKey(r.body[at:], f.rs.w.Seed, f.stamp.Publisher, f.keys)
	}
	return r
}

// ack returns the acknowledgement to report for r, which must be the latest request from take.
func (f *feed) ack(r request, zones int) Ack {
	return Ack{Messages: r.messages, Bytes: r.bytes, Zones: zones, Stamp: f.stamp}
}

// Bodies supplies one publisher's message bodies to drivers that use another system's client library, and so cannot use prepared requests.
type Bodies struct{ feed *feed }

// NewBodies returns the Bodies of publisher i. Publishers of equal workloads share one pool.
func NewBodies(w Workload, i int) *Bodies {
	sharedBodies.Lock()
	defer sharedBodies.Unlock()
	key := fmt.Sprintf("%+v", w)
	if sharedBodies.key != key {
		sharedBodies.key = key
		sharedBodies.rs = prepare(w, func(topic string, bodies [][]byte) request {
			return request{head: []byte(topic), body: bytes.Join(bodies, nil)}
		})
	}
	return &Bodies{sharedBodies.rs.feed(i)}
}

// sharedBodies caches the pool of message bodies of the most recently used workload.
var sharedBodies struct {
	sync.Mutex
	key string
	rs  *requests
}

// Next returns the topic and bodies of the next request. They stay valid after the next call. They may be shared with other publishers, and
// must not be modified.
func (b *Bodies) Next(due time.Time) (topic string, bodies [][]byte) {
	b.feed.own = nil
	r := b.feed.take(due)
	size := r.bytes / r.messages
	for rest := r.body; len(bodies) < r.messages; rest = rest[size:] {
		bodies = append(bodies, rest[:size:size])
	}
	return string(r.head), bodies
}

// Ack returns the acknowledgement to report for the request that Next returned last.
func (b *Bodies) Ack(zones int) Ack {
	last := b.feed.rs.pool[(b.feed.next-1)%len(b.feed.rs.pool)]
	return b.feed.ack(last, zones)
}
