package bench

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"maps"
	"sync"
	"time"
)

// In a workload that measures end-to-end latency, each body begins with a timestamp: a magic word, then the message's due time in
// nanoseconds since the process started.
const (
	timeMarkWord = "due:at: "
	timeMarkSize = len(timeMarkWord) + 8
)

// epoch is the zero point of the timestamps in message bodies. They use the monotonic clock, so publishers and consumers must be in
// one process.
var epoch = time.Now()

// putTimeMark writes the message's due time over the beginning of its body.
func putTimeMark(body []byte, due time.Time) {
	copy(body, timeMarkWord)
	binary.BigEndian.PutUint64(body[len(timeMarkWord):], uint64(due.Sub(epoch)))
}

// readTimeMark returns the due time at the beginning of a message's body, and false if there is none.
func readTimeMark(body []byte) (time.Time, bool) {
	if len(body) < timeMarkSize || !bytes.HasPrefix(body, []byte(timeMarkWord)) {
		return time.Time{}, false
	}
	return epoch.Add(time.Duration(binary.BigEndian.Uint64(body[len(timeMarkWord):]))), true
}

// Stamp identifies one message of a run by its publisher and a sequence number that starts at 1.
type Stamp struct {
	Publisher uint32
	Number    uint64
}

// StampSize is the length of an encoded stamp.
const StampSize = 8 + 1 + 16

// put writes the stamp over the beginning of a body.
func (s Stamp) put(body []byte) {
	var b [12]byte
	binary.BigEndian.PutUint32(b[:4], s.Publisher)
	binary.BigEndian.PutUint64(b[4:], s.Number)
	hex.Encode(body[:8], b[:4])
	body[8] = '-'
	hex.Encode(body[9:StampSize], b[4:])
}

// parseStamp reads the publisher and sequence number at the beginning of a message's body.
func parseStamp(body []byte) (Stamp, error) {
	var b [12]byte
	if len(body) < StampSize || body[8] != '-' {
		return Stamp{}, fmt.Errorf("the body %.40q has no stamp", body)
	}
	if _, err := hex.Decode(b[:4], body[:8]); err != nil {
		return Stamp{}, err
	}
	if _, err := hex.Decode(b[4:], body[9:StampSize]); err != nil {
		return Stamp{}, err
	}
	return Stamp{binary.BigEndian.Uint32(b[:4]), binary.BigEndian.Uint64(b[4:])}, nil
}

// Ledger tracks which stamped messages of a run were acknowledged to publishers, and which were received by consumers.
type Ledger struct {
	mu                  sync.Mutex
	acknowledged, found map[Stamp]uint32
	// missing counts the messages whose publish was acknowledged but that no consumer has received yet.
	missing int64
}

// NewLedger returns an empty ledger.
func NewLedger() *Ledger {
	return &Ledger{acknowledged: map[Stamp]uint32{}, found: map[Stamp]uint32{}}
}

// Acknowledged records a message whose publish the cluster has acknowledged.
func (l *Ledger) Acknowledged(s Stamp) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acknowledged[s]++
	if l.acknowledged[s] == 1 && l.found[s] == 0 {
		l.missing++
	}
}

// Found records a message that a consumer has received.
func (l *Ledger) Found(s Stamp) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.found[s]++
	if l.found[s] == 1 && l.acknowledged[s] > 0 {
		l.missing--
	}
}

// Missing returns the number of acknowledged messages that no consumer has received yet.
func (l *Ledger) Missing() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.missing
}

// addLost adds the acknowledged messages that no consumer has received to a set.
func (l *Ledger) addLost(lost map[Stamp]bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for s := range l.acknowledged {
		if l.found[s] == 0 {
			lost[s] = true
		}
	}
}

// onlyAcknowledged returns a copy of the ledger with the same acknowledged publishes, but with no message marked as received.
func (l *Ledger) onlyAcknowledged() *Ledger {
	l.mu.Lock()
	defer l.mu.Unlock()
	return &Ledger{acknowledged: maps.Clone(l.acknowledged), found: map[Stamp]uint32{}, missing: int64(len(l.acknowledged))}
}

// forget removes the acknowledged messages that cannot be looked for. None of them may have been found.
func (l *Ledger) forget(matches func(Stamp) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for s := range l.acknowledged {
		if matches(s) {
			delete(l.acknowledged, s)
			l.missing--
		}
	}
}

// Balance compares the acknowledged messages with the received ones at the end of a run.
type Balance struct {
	// Acknowledged counts the acknowledged publishes, and Lost those of them that no consumer received.
	Acknowledged int64 `json:"acknowledged"`
	Lost         int64 `json:"lost"`
	// Unacknowledged counts the messages that were received although their publish failed or got no response.
	Unacknowledged int64 `json:"unacknowledged"`
	// Duplicates counts the deliveries beyond the first of each message.
	Duplicates int64 `json:"duplicates"`
}

// Balance counts the acknowledged, lost, unacknowledged and duplicate messages.
func (l *Ledger) Balance() Balance {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := Balance{Acknowledged: int64(len(l.acknowledged)), Lost: l.missing}
	for s, n := range l.found {
		if l.acknowledged[s] == 0 {
			b.Unacknowledged++
		}
		b.Duplicates += int64(n - 1)
	}
	return b
}
