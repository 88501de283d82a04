package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/wire"
)

// This file benchmarks individual features: push, large messages, idempotency keys and delays.

// QueueReport is the result of one feature benchmark, with a row per phase.
type QueueReport struct {
	Command string     `json:"command,omitempty"`
	Version string     `json:"version,omitempty"`
	At      time.Time  `json:"at"`
	Machine Machine    `json:"machine"`
	Rows    []QueueRow `json:"rows"`
	// Idle is the highest resident memory of any server before the run, and Peak the highest during it. Added is the largest increase of
	// any one server.
	Idle  int64 `json:"idle,omitempty"`
	Peak  int64 `json:"peak,omitempty"`
	Added int64 `json:"added,omitempty"`
}

// QueueRow is one phase of a QueueReport.
type QueueRow struct {
	Name string `json:"name"`
	// Messages is the number of messages processed in this phase. Elapsed is the time that took, and PerSecond the resulting rate.
	Messages  int64         `json:"messages"`
	Elapsed   time.Duration `json:"elapsed"`
	PerSecond float64       `json:"perSecond"`
	// Latency is what the benchmark times: from publish to push delivery, a large message's transfer, or how late a delayed message
	// arrives.
	Latency *Percentiles `json:"latency,omitempty"`
	// Ratio is set in the second row of a pair. It is this row's rate divided by the previous row's or, in a latency comparison, the
	// larger of the p50 and p99 ratios.
	Ratio float64 `json:"ratio,omitempty"`
	// Moved is the throughput of the concurrent large messages, in body bytes per second, sent plus received.
	Moved float64 `json:"moved,omitempty"`
	// Gap is the longest time without a push after a server was disrupted, GapBefore the longest one before that.
	Gap       time.Duration `json:"gap,omitempty"`
	GapBefore time.Duration `json:"gapBefore,omitempty"`
	// Failed counts the failed requests by error code.
	Failed map[string]int64 `json:"failed,omitempty"`
}

func newQueueReport(s *Subject) *QueueReport {
	return &QueueReport{At: time.Now(), Machine: s.Machine()}
}

// Text writes the report as text.
func (r *QueueReport) Text(w io.Writer) error {
	b := newTable(r.Command)
	b.storage(r.Machine)
	for _, row := range r.Rows {
		fmt.Fprintf(b, "%-28s %s messages in %s, %s/s", row.Name, FormatCount(float64(row.Messages)), row.Elapsed.Round(time.Millisecond), FormatCount(row.PerSecond))
		if row.Latency != nil && row.Latency.Count > 0 {
			fmt.Fprintf(b, "; p50 %.2f ms, p99 %.2f ms", float64(row.Latency.P50)/1000, float64(row.Latency.P99)/1000)
		}
		if row.Ratio != 0 {
			fmt.Fprintf(b, "; %.2f × the row above", row.Ratio)
		}
		if row.Moved > 0 {
			fmt.Fprintf(b, "; %s/s of large messages", FormatBytes(int64(row.Moved)))
		}
		if row.Gap > 0 {
			fmt.Fprintf(b, "; then %d ms without a push (before it %d ms)", row.Gap.Milliseconds(), row.GapBefore.Milliseconds())
		}
		for code, n := range row.Failed {
			fmt.Fprintf(b, "; %d failed with %s", n, code)
		}
		b.WriteByte('\n')
	}
	if r.Peak > 0 {
		fmt.Fprintf(b, "memory of a node: %s idle, %s at the peak, largest increase %s\n", FormatBytes(r.Idle), FormatBytes(r.Peak), FormatBytes(r.Added))
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// watchMemory samples the servers' memory into the report until stop is called.
func (r *QueueReport) watchMemory(ctx context.Context, s *Subject) (stop func()) {
	if s.Pids == nil {
		return func() {}
	}
	idle := map[string]int64{}
	for id, pid := range s.Pids() {
		if u, err := ReadProcess(pid); err == nil {
			idle[id], r.Idle = u.RSS, max(r.Idle, u.RSS)
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; ctx.Err() == nil; syncutil.Sleep(ctx, 100*time.Millisecond) {
			for id, pid := range s.Pids() {
				if u, err := ReadProcess(pid); err == nil {
					r.Peak, r.Added = max(r.Peak, u.RSS), max(r.Added, u.RSS-idle[id])
				}
			}
		}
	})
	return func() { cancel(); wg.Wait() }
}

func (s *Subject) leaderNode(ctx context.Context) (SubjectNode, error) {
	c, err := s.waitInSync(ctx)
	if err != nil {
		return SubjectNode{}, err
	}
	n, ok := s.node(c.Leader)
	if !ok {
		return n, errors.New("the leader is not among the given servers")
	}
	return n, nil
}

// Push benchmarks pushes to an endpoint in this process, at each concurrency. It first runs at full speed to find the rate, then at half
// that rate to measure the latency from publish to callback. Last, it drains a backlog by push and by polling. w sets the duration of each part.
func Push(ctx context.Context, s *Subject, w Workload, concurrencies []int, progress func(published, acknowledged int64)) (*QueueReport, error) {
	r := newQueueReport(s)
	leader, err := s.leaderNode(ctx)
	if err != nil {
		return nil, err
	}
	stop := r.watchMemory(ctx, s)
	defer stop()
	for _, concurrency := range concurrencies {
		rate, at := 0.0, int64(concurrency)
		for _, half := range []bool{false, true} {
			one := w
			one.Topic, one.Group, one.Batch, one.Timed = fmt.Sprintf("push-%d-%t", concurrency, half), "g", 1, true
			// Use enough consumers for all pushes in flight, and at most twice as many publishers.
			one.Publishers, one.Consumers, one.ReceiveMax = min(w.Publishers, 2*concurrency), min(concurrency, 64), (concurrency+63)/64
			if half {
				one.Rate = max(1, rate/2)
			}
			d := &PushDriver{Addrs: []string{leader.HTTP}, Workload: one, Concurrency: &at}
			res, err := runPrepared(ctx, one, d, Hooks{Progress: progress})
			if err := errors.Join(err, d.Close()); err != nil {
				return r, err
			}
			rate = perSecond(res.Acknowledged, res.Elapsed)
			name := fmt.Sprintf("push, %d at once, as fast as it goes", concurrency)
			latency := res.EndToEnd.Percentiles()
			row := QueueRow{Name: name, Messages: res.Acknowledged, Elapsed: res.Elapsed, PerSecond: rate, Failed: res.Failed}
			if half {
				row.Name, row.Latency = fmt.Sprintf("push, %d at once, at half of that", concurrency), &latency
			}
			r.Rows = append(r.Rows, row)
		}
	}
	drained, err := drainRows(ctx, leader, w, concurrencies, progress)
	r.Rows = append(r.Rows, drained...)
	return r, err
}

// disruptedPushRate is the push rate during a fault, in messages per second. It is high enough to measure an outage to within a few
// milliseconds.
const disruptedPushRate = 500

// PushDisrupted disrupts the leader a third of the way through a push workload, and reports the longest gap between pushes after that.
// Publishes and acknowledgements go to the other servers.
func PushDisrupted(ctx context.Context, s *Subject, w Workload, d Disruption, progress func(published, acknowledged int64)) (*QueueReport, error) {
	r := newQueueReport(s)
	leader, err := s.leaderNode(ctx)
	if err != nil {
		return nil, err
	}
	var others []string
	for _, n := range s.Nodes {
		if n.ID != leader.ID {
			others = append(others, n.HTTP)
		}
	}
	w.Topic, w.Group, w.Batch, w.Rate, w.Consumers, w.ReceiveMax = "push", "g", 1, disruptedPushRate, 16, 1
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Measure the gaps between pushes, treating them all as coming from one undisrupted node.
	watch := newGapWatch(1, -1)
	begin, wait := inBackground(func() error { return disrupt(ctx, s, d, d.fault(s, leader.ID, w.Duration), watch) })
	driver := &PushDriver{Addrs: others, Workload: w, Timeout: disruptedTimeout}
	res, err := runPrepared(ctx, w, driver, Hooks{
		Progress: progress,
		Begin:    begin,
		Received: func(int, []byte) { watch.published(0, time.Now(), nil) },
	})
	ended := time.Now()
	if err := errors.Join(err, driver.Close()); err != nil {
		return r, err
	}
	if err := wait(); err != nil {
		return r, err
	}
	if !watch.last.After(watch.disrupted) {
		return r, errors.New("nothing was pushed after the leader was disrupted, so there is no result: try a longer duration")
	}
	var seen DisruptReport
	watch.fill(&seen, ended)
	r.Rows = append(r.Rows, QueueRow{
		Name: "push, --kill " + string(d), Messages: res.Acknowledged, Elapsed: res.Elapsed, PerSecond: perSecond(res.Acknowledged, res.Elapsed),
		Gap: seen.Gap, GapBefore: seen.GapBefore, Failed: res.Failed,
	})
	return r, nil
}

// Keys compares HTTP publishes without and with idempotency keys, for single messages and then batches. It alternates between the two,
// and pairs is the number of runs of each. Beforehand it fills the deduplication index with as many keys as live says.
func Keys(ctx context.Context, s *Subject, w Workload, live int64, pairs int, progress func(published, acknowledged int64)) (*QueueReport, error) {
	r := newQueueReport(s)
	leader, err := s.leaderNode(ctx)
	if err != nil {
		return nil, err
	}
	stop := r.watchMemory(ctx, s)
	defer stop()
	w.Seed = 100
	run := func(one Workload) (*Result, error) {
		w.Seed++
		one.Seed = w.Seed
		return runPrepared(ctx, one, &HTTPDriver{Addrs: []string{leader.HTTP}, Workload: one}, Hooks{Progress: progress})
	}
	if live > 0 {
		fill := w
		fill.Topic, fill.Publishers, fill.Batch, fill.Size, fill.Messages, fill.Keyed, fill.Retention = "keys-live", 64, limits.BatchMessagesMax, 16, live, true, time.Hour
		res, err := RunRemote(ctx, leader.Endpoint, fill, Hooks{Progress: progress})
		if err != nil {
			return r, err
		}
		r.Rows = append(r.Rows, QueueRow{Name: "live keys", Messages: res.Messages, Elapsed: res.Elapsed, PerSecond: res.MessagesPerSecond(), Failed: res.Failed})
	}
	for _, batch := range []int{1, limits.BatchMessagesMax} {
		one := w
		one.Topic, one.Batch = fmt.Sprintf("keys-%d", batch), batch
		if batch > 1 {
			one.Publishers = max(1, w.Publishers/16)
		}
		var rows [2]QueueRow
		for range pairs {
			for i := range rows {
				one.Keyed = i == 1
				res, err := run(one)
				if err != nil {
					return r, err
				}
				rows[i].Messages, rows[i].Elapsed, rows[i].Failed = rows[i].Messages+res.Messages, rows[i].Elapsed+res.Elapsed, res.Failed
			}
		}
		for i, what := range []string{"without keys", "with keys"} {
			rows[i].Name, rows[i].PerSecond = fmt.Sprintf("batches of %d, %s", batch, what), perSecond(rows[i].Messages, rows[i].Elapsed)
		}
		if rows[0].PerSecond > 0 {
			rows[1].Ratio = rows[1].PerSecond / rows[0].PerSecond
		}
		r.Rows = append(r.Rows, rows[:]...)
	}
	return r, nil
}

// delayMargin is the time from the last publish until the first delayed message is due.
const delayMargin = 10 * time.Second

// Delayed publishes messages at an even rate for the duration within, all with the same delivery delay. It reports how long after
// their due time consumers received them.
func Delayed(ctx context.Context, s *Subject, w Workload, within time.Duration, progress func(published, acknowledged int64)) (*QueueReport, error) {
	r := newQueueReport(s)
	leader, err := s.leaderNode(ctx)
	if err != nil {
		return nil, err
	}
	stop := r.watchMemory(ctx, s)
	defer stop()
	w.Topic, w.Group, w.ReceiveMax, w.Timed = "delayed", "g", limits.ReceiveMessagesMax, true
	w.Delay = (within + delayMargin).Round(time.Second)
	w.Rate, w.Retention = float64(w.Messages)/within.Seconds(), time.Hour
	res, err := RunRemote(ctx, leader.Endpoint, w, Hooks{Progress: progress})
	if err != nil {
		return r, err
	}
	latency := res.EndToEnd.Percentiles()
	r.Rows = append(r.Rows, QueueRow{Name: "delayed, lateness", Messages: res.Acknowledged, Elapsed: res.Elapsed, PerSecond: w.Rate, Latency: &latency, Failed: res.Failed})
	return r, nil
}

// largeClient sends and receives large messages over HTTP. Several goroutines may use it.
type largeClient struct {
	http  *http.Client
	topic string // the topic's URL
	body  []byte
	// moved counts the body bytes sent and received, including those of unfinished requests.
	moved atomic.Int64
	// gate is write-locked to pause all transfers.
	gate sync.RWMutex
}

func (c *largeClient) wait() {
	c.gate.RLock()
	defer c.gate.RUnlock()
}

// counted wraps a request or response body, and counts the bytes read from it.
type counted struct {
	io.ReadCloser
	c *largeClient
}

func (b counted) Read(p []byte) (int, error) {
	b.c.wait()
	n, err := b.ReadCloser.Read(p)
	b.c.moved.Add(int64(n))
	return n, err
}

func newLargeClient(node SubjectNode, topic string, size int64) *largeClient {
	body := newBodies(1).next(int(size))
	return &largeClient{
		http:  &http.Client{Transport: &http.Transport{DisableCompression: true, WriteBufferSize: 256 << 10, ReadBufferSize: 256 << 10}},
		topic: "http://" + node.HTTP + "/api/v3/topic/" + topic, body: body,
	}
}

func (c *largeClient) do(ctx context.Context, method, url string, header map[string]string, body []byte, want int) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, http.NoBody)
	if err != nil {
		return nil, err
	}
	if len(body) > 0 {
		req.Body, req.ContentLength = counted{io.NopCloser(bytes.NewReader(body)), c}, int64(len(body))
	}
	for name, value := range header {
		req.Header.Set(name, value)
	}
	res, err := c.http.Do(req)
	if err != nil {
		return nil, err
	}
	if res.StatusCode != want {
		text, _ := io.ReadAll(io.LimitReader(res.Body, 4<<10)) // on a read error, report whatever text arrived
		_ = res.Body.Close()
		return nil, fmt.Errorf("%s %s: %s: %s", method, url, res.Status, bytes.TrimSpace(text))
	}
	return res, nil
}

func (c *largeClient) send(ctx context.Context) error {
	res, err := c.do(ctx, http.MethodPost, c.topic, map[string]string{
		"Content-Type": wire.MediaOctets, wire.HeaderRetention: strconv.Itoa(int(largeRetention / time.Second)),
	}, c.body, http.StatusCreated)
	if err != nil {
		return err
	}
	return res.Body.Close()
}

// receive receives one message, verifies its body, calls arrived, and acknowledges it.
func (c *largeClient) receive(ctx context.Context, arrived func()) error {
	res, err := c.do(ctx, http.MethodPost, c.topic+"/consumer/g", map[string]string{"Accept": wire.MediaMultipart}, nil, http.StatusOK)
	if err != nil {
		return err
	}
	res.Body = counted{res.Body, c}
	receipt, err := readOne(res, c.body)
	if err != nil {
		return err
	}
	arrived()
	if res, err = c.do(ctx, http.MethodDelete, c.topic+"/consumer/g/lease/"+receipt, nil, nil, http.StatusNoContent); err != nil {
		return err
	}
	return res.Body.Close()
}

// largeRetention is the retention of large messages: long enough for the slowest disk, yet short enough to free the space soon.
const largeRetention = 10 * time.Minute

// Large sends, receives and acknowledges a message of the given size, rounds times in sequence.
func Large(ctx context.Context, s *Subject, size int64, rounds int) (*QueueReport, error) {
	r := newQueueReport(s)
	leader, err := s.leaderNode(ctx)
	if err != nil {
		return nil, err
	}
	stop := r.watchMemory(ctx, s)
	defer stop()
	c := newLargeClient(leader, "large", size)
	defer c.http.CloseIdleConnections()
	sends, receives, both := NewHistogram(), NewHistogram(), NewHistogram()
	var sending, receiving time.Duration
	for range rounds {
		began := time.Now()
		if err := c.send(ctx); err != nil {
			return r, err
		}
		there := time.Now()
		if err := c.receive(ctx, func() {
			back := time.Now()
			sends.Record(there.Sub(began))
			receives.Record(back.Sub(there))
			both.Record(back.Sub(began))
			sending, receiving = sending+there.Sub(began), receiving+back.Sub(there)
		}); err != nil {
			return r, err
		}
	}
	for _, row := range []struct {
		name    string
		h       *Histogram
		elapsed time.Duration
	}{{"large message, send", sends, sending}, {"large message, receive", receives, receiving}, {"large message, round trip", both, sending + receiving}} {
		latency := row.h.Percentiles()
		r.Rows = append(r.Rows, QueueRow{Name: row.name, Messages: int64(rounds), Elapsed: row.elapsed, PerSecond: perSecond(int64(rounds), row.elapsed), Latency: &latency})
	}
	return r, nil
}

// The Beside benchmark alternates up to besideTurns times between publishing small messages alone and together with large ones, so
// that an occasional disk stall skews only one of the measurements.
const (
	besideTurns   = 5
	besideTurnMin = time.Second
)

// Beside measures how large messages affect the latency of small ones. It publishes at the workload's rate, alternately alone and while
// atOnce clients send, receive and acknowledge messages of the given size.
func Beside(ctx context.Context, s *Subject, w Workload, size int64, atOnce int, progress func(published, acknowledged int64)) (*QueueReport, error) {
	r := newQueueReport(s)
	leader, err := s.leaderNode(ctx)
	if err != nil {
		return nil, err
	}
	stop := r.watchMemory(ctx, s)
	defer stop()
	c := newLargeClient(leader, "large", size)
	defer c.http.CloseIdleConnections()
	// Have each client send one large message before measuring, so that there is something to receive and the write-ahead logs have
	// allocated their segments.
	refused := make([]error, atOnce)
	var clients sync.WaitGroup
	for i := range atOnce {
		clients.Go(func() { refused[i] = c.send(ctx) })
	}
	clients.Wait()
	if err := errors.Join(refused...); err != nil {
		return r, err
	}
	background, cancel := context.WithCancel(ctx)
	c.gate.Lock() // pause the large transfers, except while their effect is being measured
	end := sync.OnceFunc(func() {
		cancel()
		c.gate.Unlock()
		clients.Wait()
	})
	defer end()
	for i := range atOnce {
		clients.Go(func() {
			for background.Err() == nil {
				c.wait()
				err := c.receive(background, func() {})
				if err == nil {
					err = c.send(background)
				}
				if err != nil && background.Err() == nil {
					refused[i] = err
					syncutil.Sleep(background, time.Second) // back off: the disk may be overloaded
				}
			}
		})
	}

	turns := int(min(besideTurns, max(1, w.Duration/besideTurnMin)))
	w.Duration /= time.Duration(turns)
	rows := []QueueRow{{Name: "small messages alone"}, {Name: fmt.Sprintf("… beside %d large ones", atOnce)}}
	latencies := []*Histogram{NewHistogram(), NewHistogram()}
	var ratios []float64
	var elapsed time.Duration
	small := func() (*Result, error) {
		return runPrepared(ctx, w, &HTTPDriver{Addrs: []string{leader.HTTP}, Workload: w}, Hooks{Progress: progress})
	}
	c.moved.Store(0)
	for range turns {
		var turn [2]Percentiles
		for i := range rows {
			began := time.Now()
			if i == 1 {
				c.gate.Unlock()
			}
			res, err := small()
			if i == 1 {
				c.gate.Lock()
				elapsed += time.Since(began)
			}
			if err != nil {
				return r, err
			}
			latencies[i].Merge(res.Publish)
			turn[i] = res.Publish.Percentiles()
			rows[i].Messages += res.Messages
			rows[i].Elapsed += res.Elapsed
			for code, n := range res.Failed {
				if rows[i].Failed == nil {
					rows[i].Failed = make(map[string]int64)
				}
				rows[i].Failed[code] += n
			}
		}
		ratios = append(ratios, max(float64(turn[1].P50)/float64(max(turn[0].P50, 1)), float64(turn[1].P99)/float64(max(turn[0].P99, 1))))
	}
	for i := range rows {
		latency := latencies[i].Percentiles()
		rows[i].Latency, rows[i].PerSecond = &latency, perSecond(rows[i].Messages, rows[i].Elapsed)
	}
	r.Rows = rows
	moved := c.moved.Load()
	end()
	if moved == 0 {
		return r, errors.Join(append(refused, errors.New("no large message was transferred, so there is no result: try a longer duration"))...)
	}
	slices.Sort(ratios)
	rows[1].Ratio = ratios[len(ratios)/2]
	rows[1].Moved = perSecond(moved, elapsed)
	return r, nil
}

// readOne checks that a multipart response holds exactly one message, equal to body, and returns its receipt handle.
func readOne(res *http.Response, body []byte) (receipt string, err error) {
	defer res.Body.Close()
	_, params, err := mime.ParseMediaType(res.Header.Get("Content-Type"))
	if err != nil {
		return "", err
	}
	parts := multipart.NewReader(res.Body, params["boundary"])
	part, err := parts.NextRawPart()
	if err != nil {
		return "", err
	}
	left := remaining(body)
	if _, err := io.Copy(&left, part); err != nil {
		return "", err
	}
	if len(left) > 0 {
		return "", errOtherBody
	}
	if _, err := parts.NextRawPart(); !errors.Is(err, io.EOF) {
		return "", fmt.Errorf("received more than one message: %w", err)
	}
	return part.Header.Get(wire.HeaderReceipt), nil
}

var errOtherBody = errors.New("the received message differs from the one sent")

// remaining is the part of an expected body that has not arrived yet. Comparing bytes takes less CPU from the servers than hashing.
type remaining []byte

// Write implements io.Writer.
func (r *remaining) Write(b []byte) (int, error) {
	if !bytes.HasPrefix(*r, b) {
		return 0, errOtherBody
	}
	*r = (*r)[len(b):]
	return len(b), nil
}
