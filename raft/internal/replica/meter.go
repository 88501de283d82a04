package replica

import (
	"iter"
	"sort"
	"sync"
	"time"

	"tercet.dev/tercet/raft/transport"
	"tercet.dev/tercet/wal"
)

// syncedLog is the log to those who have to tell a disk that is stalled from one that is slow: however old what waits for a slow one may be,
// it finishes something now and then.
type syncedLog struct {
	log interface {
		transport.WAL
		Durable() wal.LSN
	}
	now func() time.Time

	mu      sync.Mutex
	durable wal.LSN
	at      time.Time // when durable was seen to rise
	stalled time.Duration
	// last is how long the last sync took, syncTime the quicker one of the last two: one that hung says nothing of the disk.
	last, syncTime time.Duration
}

// Written implements transport.WAL.
func (l *syncedLog) Written() wal.LSN { return l.log.Written() }

// WaitDurable implements transport.WAL.
func (l *syncedLog) WaitDurable(lsn wal.LSN, cancel <-chan struct{}) error {
	return l.log.WaitDurable(lsn, cancel)
}

// Unsynced implements transport.WAL: it returns for how long data has waited without anything having become durable. It has to be
// called regularly.
func (l *syncedLog) Unsynced() (bytes int64, stalled time.Duration) {
	durable, now := l.log.Durable(), l.now()
	bytes, oldest := l.log.Unsynced()
	l.mu.Lock()
	defer l.mu.Unlock()
	if durable > l.durable {
		l.durable, l.at = durable, now
		l.syncTime, l.last = min(l.stalled, l.last), l.stalled
	}
	l.stalled = min(oldest, now.Sub(l.at))
	return bytes, l.stalled
}

// takes returns how long a sync takes.
func (l *syncedLog) takes() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.syncTime
}

// meterEvery is how much log lies between two samples of a logMeter, meterSamples how many it keeps.
const (
	meterEvery   = 64 << 10
	meterSamples = 4096
)

// logMeter tells roughly how many bytes of log lie between two indexes.
type logMeter struct {
	// recovered is how much the log held when it was opened. The log's own positions begin anew with each start, and
	// behind all that here.
	recovered wal.LSN

	mu      sync.Mutex
	samples []meterSample // rising in both fields
}

type meterSample struct {
	index uint64
	at    wal.LSN // counted from the first entry that was recovered
}

// recover takes in what the log holds at the start: each entry's index and size, oldest first.
func (m *logMeter) recover(sizes iter.Seq2[uint64, int64]) {
	for index, size := range sizes {
		m.recovered += wal.LSN(size)
		m.note(index, 0)
	}
}

// note records that the log was at a position when index was applied.
func (m *logMeter) note(index uint64, at wal.LSN) {
	at += m.recovered
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := len(m.samples); n > 0 && (at < m.samples[n-1].at+meterEvery || index <= m.samples[n-1].index) {
		return
	}
	if len(m.samples) == meterSamples {
		m.samples = append(m.samples[:0], m.samples[meterSamples/2:]...)
	}
	m.samples = append(m.samples, meterSample{index, at})
}

// between estimates the bytes of log after index and up to head, which ends at the given position. What lies before
// the first sample counts as everything since that sample.
func (m *logMeter) between(index, head uint64, end wal.LSN) int64 {
	if index >= head {
		return 0
	}
	end += m.recovered
	m.mu.Lock()
	defer m.mu.Unlock()
	// The last sample at or below index: at most meterEvery too much.
	i := sort.Search(len(m.samples), func(i int) bool { return m.samples[i].index > index }) - 1
	if i >= 0 {
		return int64(end - m.samples[i].at)
	}
	if len(m.samples) > 0 {
		// Older than everything sampled: certainly behind by all of it, and by at least the bound that matters
		// unless the log is that young.
		return int64(end-m.samples[0].at) + int64(m.samples[0].index-index)
	}
	return int64(head - index)
}

// indexBehind returns an index about n bytes before end: what is at or below it is at least that far back. 0 when
// nothing is known to be.
func (m *logMeter) indexBehind(n int64, end wal.LSN) uint64 {
	end += m.recovered
	m.mu.Lock()
	defer m.mu.Unlock()
	if uint64(end) < uint64(n) {
		return 0
	}
	i := sort.Search(len(m.samples), func(i int) bool { return m.samples[i].at > end-wal.LSN(n) }) - 1
	if i < 0 {
		return 0
	}
	return m.samples[i].index
}
