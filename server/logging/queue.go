// Package logging keeps a log's reader from blocking the process, and gives JSON lines consistent fields.
package logging

import (
	"bytes"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
)

const (
	// bufferBytes is the buffer of each kind of line, so that a flood of one kind displaces no other.
	bufferBytes = 256 << 10
	// waitPerSecond bounds how long all callers together wait for the output. They wait at all so that
	// a crash loses no line that a healthy reader would have taken.
	waitPerSecond = 20 * time.Millisecond
	// closeTimeout bounds the wait for a blocked reader at exit.
	closeTimeout = 5 * time.Second
)

// The kinds of lines.
const (
	kindAudit = "audit"
	kindError = "error"
	kindOther = "other"
)

func kindOf(level hclog.Level, text []byte) string {
	switch {
	case level >= hclog.Error:
		return kindError
	case bytes.Contains(text, []byte(": audit: ")), bytes.Contains(text, []byte(`"@message":"audit"`)):
		return kindAudit
	}
	return kindOther
}

type line struct {
	kind string
	text []byte
}

// Queue is a logger's output. It writes lines in order from another goroutine, and drops those that do
// not fit its buffer. As a Collector, it counts them.
type Queue struct {
	prometheus.Collector
	dropped *prometheus.CounterVec
	out     io.Writer

	mu       sync.Mutex
	lines    []line
	buffered map[string]int // bytes by kind
	// drained is closed when the writing goroutine ends. It is nil while none runs.
	drained    chan struct{}
	report     hclog.Logger
	unreported map[string]int // dropped lines by kind
	// waited is how long callers have waited in the second that began at window.
	waited time.Duration
	window time.Time
}

// NewQueue returns a queue that writes to out.
func NewQueue(out io.Writer) *Queue {
	dropped := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "tercet_log_lines_dropped_total",
		Help: "Log lines that were dropped because the output was blocked or failed. kind is audit, error or other.",
	}, []string{"kind"})
	for _, kind := range []string{kindAudit, kindError, kindOther} {
		dropped.WithLabelValues(kind)
	}
	return &Queue{Collector: dropped, dropped: dropped, out: out, buffered: map[string]int{}, report: hclog.NewNullLogger()}
}

// ReportTo sets the logger that gets the number of dropped lines once the output has caught up.
func (q *Queue) ReportTo(log hclog.Logger) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.report = log
}

// LevelWrite implements hclog.LevelWriter. It never fails.
func (q *Queue) LevelWrite(level hclog.Level, text []byte) (int, error) {
	kind := kindOf(level, text)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.buffered[kind] >= bufferBytes {
		q.drop(kind)
	} else if q.add(kind, text) {
		q.wait()
	}
	return len(text), nil
}

// Write queues text even if the buffer is full. It is for the error that ends the process.
func (q *Queue) Write(text []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.add(kindError, text)
	return len(text), nil
}

// add queues a line, and reports whether the output was idle. The caller holds q.mu.
func (q *Queue) add(kind string, text []byte) (idle bool) {
	q.lines = append(q.lines, line{kind, bytes.Clone(text)})
	q.buffered[kind] += len(text)
	idle = q.drained == nil
	if idle {
		q.drained = make(chan struct{})
		go q.drain()
	}
	return idle
}

// drop counts a lost line. The caller holds q.mu.
func (q *Queue) drop(kind string) {
	if q.unreported == nil {
		q.unreported = map[string]int{}
	}
	q.unreported[kind]++
	q.dropped.WithLabelValues(kind).Inc()
}

// wait waits for the output, for what is left of waitPerSecond. The caller holds q.mu.
func (q *Queue) wait() {
	start := time.Now()
	if start.Sub(q.window) >= time.Second {
		q.window, q.waited = start, 0
	}
	q.awaitDrained(waitPerSecond - q.waited)
	q.waited += time.Since(start)
}

// awaitDrained releases q.mu until the queue is empty or the timeout has passed.
func (q *Queue) awaitDrained(timeout time.Duration) {
	drained := q.drained
	if drained == nil || timeout <= 0 {
		return
	}
	q.mu.Unlock()
	defer q.mu.Lock()
	select {
	case <-drained:
	case <-time.After(timeout):
	}
}

// drain writes lines until none is left.
func (q *Queue) drain() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.lines) > 0 {
		next := q.lines[0]
		q.lines = q.lines[1:]
		q.mu.Unlock()
		_, err := q.out.Write(next.text)
		q.mu.Lock()
		q.buffered[next.kind] -= len(next.text)
		if err != nil {
			q.drop(next.kind)
		} else if len(q.lines) == 0 {
			q.reportDropped()
		}
	}
	close(q.drained)
	q.lines, q.drained = nil, nil
}

// reportDropped logs the losses since the last report. It releases q.mu meanwhile.
func (q *Queue) reportDropped() {
	lost, log := q.unreported, q.report
	if lost == nil {
		return
	}
	q.unreported = nil
	q.mu.Unlock()
	defer q.mu.Lock()
	log.Error("dropped log lines because the output was blocked or failed", "audit", lost[kindAudit], "errors", lost[kindError], "other", lost[kindOther])
}

// Close waits for up to closeTimeout until the queued lines are written. q may be nil.
func (q *Queue) Close() {
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.awaitDrained(waitPerSecond)
	if q.drained != nil {
		growPipe(q.out)
		q.awaitDrained(closeTimeout)
	}
}
