package bench

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"time"

	"tercet.dev/tercet/internal/syncutil"
)

// The number of consumers that read back a run's messages, and how long they wait for a missing one.
const (
	accountConsumers = 16
	accountTimeout   = 75 * time.Second // longer than a message's visibility timeout
)

// account receives and acknowledges every message of the topic with a new consumer group, and marks each one as received in ledger.
func account(ctx context.Context, s *Subject, w Workload, group string, ledger *Ledger) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w.Publishers, w.Consumers, w.Group, w.ReceiveMax = 0, accountConsumers, group, 10
	w.Rate, w.Messages = 0, 1<<62 // no limit: receive until no more messages arrive
	var mu sync.Mutex
	var bad error
	driver := s.httpDriver(w)
	found := func(_ int, body []byte) {
		stamp, err := parseStamp(body)
		if err != nil {
			mu.Lock()
			bad = err
			mu.Unlock()
			return
		}
		ledger.Found(stamp)
	}
	if err := driver.Prepare(); err != nil {
		return err
	}
	last, lastAt := int64(-1), time.Now()
	_, err := Run(ctx, w, driver, Hooks{Received: found, Progress: func(_, acknowledged int64) {
		if acknowledged != last {
			last, lastAt = acknowledged, time.Now()
		}
		// If every acknowledged message has been received, wait only briefly for duplicates. Otherwise wait longer, because a message
		// leased by a failed receive is redelivered only when its lease expires.
		quiet := time.Since(lastAt)
		if quiet > 3*time.Second && ledger.Missing() == 0 || quiet > accountTimeout {
			cancel()
		}
	}})
	if err != nil && !errors.Is(err, context.Canceled) {
		return err
	}
	mu.Lock()
	defer mu.Unlock()
	return bad
}

// streamPageBytes is about the size of one reply while a stream is read back.
const streamPageBytes = 1 << 20

// readStream marks every entry of the workload's stream as received. It repeats a page that fails, at the next address, for
// up to accountTimeout.
func (l *Ledger) readStream(ctx context.Context, d *RESPDriver) error {
	c := newRESPConn(d, 0)
	c.timeout = disruptedTimeout
	defer c.Close()
	count := strconv.Itoa(min(1000, 1+streamPageBytes/d.Workload.Size))
	from, progressed := "-", time.Now()
	for {
		var page []string // of each entry: its ID, the field's name and the body
		err := c.do(ctx, appendCommand(nil, "XRANGE", d.Workload.Topic, from, "+", "COUNT", count), 1, func(_ int, v respValue) error {
			page = v.appendTexts(nil)
			return nil
		})
		if err != nil {
			if time.Since(progressed) > accountTimeout || !syncutil.Sleep(ctx, 200*time.Millisecond) {
				return err
			}
			continue
		}
		if len(page) == 0 {
			return nil
		}
		for ; len(page) >= 3; page = page[3:] {
			stamp, err := parseStamp([]byte(page[2]))
			if err != nil {
				return err
			}
			l.Found(stamp)
			from, progressed = "("+page[0], time.Now()
		}
		if len(page) > 0 {
			return errors.New("the stream has an entry that the benchmark did not write")
		}
	}
}
