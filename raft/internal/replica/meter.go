package replica

import (
	"iter"
	"sort"
	"sync"
	"time"

	"tercet.dev/tercet/raft/internal/transport"
	"tercet.dev/tercet/wal"
)

// syncedLog wraps the WAL to distinguish a stalled disk from a slow one. A slow disk may have old unsynced data, but still completes a
// sync now and then.
type syncedLog struct {
	log interface {
		transport.WAL
		Durable() wal.LSN
	}
	now func() time.Time

	mu      sync.Mutex
	durable wal.LSN
	at      time.Time // when the WAL's durable position was last seen to advance
	stalled time.Duration
	// last is the duration of the last fsync. syncTime is the shorter of the last two, which ignores a single outlier.
	last, syncTime time.Duration
}

// Written implements transport.WAL.
func (l *syncedLog) Written() wal.LSN { return l.log.Written() }

// WaitDurable implements transport.WAL.
func (l *syncedLog) WaitDurable(lsn wal.LSN, cancel <-chan struct{}) error {
	return l.log.WaitDurable(lsn, cancel)
}

// Unsynced implements transport.WAL. stalled is how long data has waited without any sync completing. It must be called regularly,
// because it samples the durable position.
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

func (l *syncedLog) syncDuration() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.syncTime
}

// meterEvery is the number of log bytes between two samples of a logMeter, and meterSamples the most samples that it keeps.
const (
	meterEvery   = 64 << 10
	meterSamples = 4096
	// A full logMeter thins its samples, until a gap is at most 1/meterPrecision of its distance from the end of the log. Two
	// gaps then exceed that, which leaves fewer than 3,400 samples for a log of any size.
	meterPrecision = 50
)

// logMeter estimates how many bytes of log lie between two log indexes, from samples of index and WAL position.
type logMeter struct {
	// recovered is the size of the log when it was opened. It is added to WAL positions, which restart from zero at each start.
	recovered wal.LSN

	mu      sync.Mutex
	samples []meterSample // ordered by log index and by WAL position
}

type meterSample struct {
	index uint64
	at    wal.LSN // WAL position, counted from the first recovered entry
}

// recover samples the entries that the log holds at start, given as index and size, oldest first.
func (m *logMeter) recover(sizes iter.Seq2[uint64, int64]) {
	for index, size := range sizes {
		m.recovered += wal.LSN(size)
		m.note(index, 0)
	}
}

// note records that the WAL had reached the position at when the entry index was applied.
func (m *logMeter) note(index uint64, at wal.LSN) {
	at += m.recovered
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := len(m.samples); n > 0 && (at < m.samples[n-1].at+meterEvery || index <= m.samples[n-1].index) {
		return
	}
	if len(m.samples) == meterSamples {
		m.thin(at)
	}
	m.samples = append(m.samples, meterSample{index, at})
}

// thin drops samples, the more the further they are before end. It keeps the first.
func (m *logMeter) thin(end wal.LSN) {
	kept := m.samples[:1]
	for i := 1; i < len(m.samples); i++ {
		next := end
		if i+1 < len(m.samples) {
			next = m.samples[i+1].at
		}
		if next-kept[len(kept)-1].at > (end-next)/meterPrecision {
			kept = append(kept, m.samples[i])
		}
	}
	m.samples = kept
}

// between estimates the bytes of log after index up to head, which ends at WAL position end. For an index before the first sample, the
// result is a lower bound.
func (m *logMeter) between(index, head uint64, end wal.LSN) int64 {
	if index >= head {
		return 0
	}
	end += m.recovered
	m.mu.Lock()
	defer m.mu.Unlock()
	// Use the last sample at or below index, which overestimates by meterEvery, or 2 % for an old one.
	i := sort.Search(len(m.samples), func(i int) bool { return m.samples[i].index > index }) - 1
	if i >= 0 {
		return int64(end - m.samples[i].at)
	}
	if len(m.samples) > 0 {
		// index is older than every sample, so it lags by at least the whole sampled range. Unless the log is very short, that lower bound
		// already exceeds what callers compare it with.
		return int64(end-m.samples[0].at) + int64(m.samples[0].index-index)
	}
	return int64(head - index)
}

// indexBehind returns the highest sampled index that is at least n bytes before end, or 0 if there is none.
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
