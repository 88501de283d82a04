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
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

// The figures of the queue's own semantics: pushes, messages of 100 MiB, idempotency keys, delays.

// QueueReport is what one of them says, a row for each part.
type QueueReport struct {
	Command string     `json:"command,omitempty"`
	Version string     `json:"version,omitempty"`
	At      time.Time  `json:"at"`
	Machine Machine    `json:"machine"`
	Rows    []QueueRow `json:"rows"`
	// Idle is the memory of the largest server before, Peak that at its largest, Added the most that any one took more
	// than when idle.
	Idle  int64 `json:"idle,omitempty"`
	Peak  int64 `json:"peak,omitempty"`
	Added int64 `json:"added,omitempty"`
}

// QueueRow is one part.
type QueueRow struct {
	Name string `json:"name"`
	// Messages were carried in Elapsed, at PerSecond.
	Messages  int64         `json:"messages"`
	Elapsed   time.Duration `json:"elapsed"`
	PerSecond float64       `json:"perSecond"`
	// Latency is the time that the row is about: from publish to callback, of a round trip, from when a message was due.
	Latency *Percentiles `json:"latency,omitempty"`
	// Ratio is that to the row before, where rows come in pairs: of the rates, or of the latencies, and then the larger
	// of those at p50 and at p99.
	Ratio float64 `json:"ratio,omitempty"`
	// Moved is what large messages beside them took, in bytes of bodies a second, there and back.
	Moved float64 `json:"moved,omitempty"`
	// Gap is the longest time without a push after a server was disrupted, GapBefore the longest one before that.
	Gap       time.Duration `json:"gap,omitempty"`
	GapBefore time.Duration `json:"gapBefore,omitempty"`
	// Failed are failed requests by code.
	Failed map[string]int64 `json:"failed,omitempty"`
}

func newQueueReport(s *Subject) *QueueReport {
	return &QueueReport{At: time.Now(), Machine: ThisMachine(s.Dir)}
}

// Text writes the report for people.
func (r *QueueReport) Text(w io.Writer) error {
	var b strings.Builder
	if r.Command != "" {
		fmt.Fprintf(&b, "command  %s\n", r.Command)
	}
	for _, row := range r.Rows {
		fmt.Fprintf(&b, "%-28s %s messages in %s, %s/s", row.Name, FormatCount(float64(row.Messages)), row.Elapsed.Round(time.Millisecond), FormatCount(row.PerSecond))
		if row.Latency != nil && row.Latency.Count > 0 {
			fmt.Fprintf(&b, "; p50 %.2f ms, p99 %.2f ms", float64(row.Latency.P50)/1000, float64(row.Latency.P99)/1000)
		}
		if row.Ratio != 0 {
			fmt.Fprintf(&b, "; %.2f of the row above", row.Ratio)
		}
		if row.Moved > 0 {
			fmt.Fprintf(&b, "; %s/s of large ones", FormatBytes(int64(row.Moved)))
		}
		if row.Gap > 0 {
			fmt.Fprintf(&b, "; then %d ms without a push (before it %d ms)", row.Gap.Milliseconds(), row.GapBefore.Milliseconds())
		}
		for code, n := range row.Failed {
			fmt.Fprintf(&b, "; %d failed with %s", n, code)
		}
		b.WriteByte('\n')
	}
	if r.Peak > 0 {
		fmt.Fprintf(&b, "memory of a node: %s idle, %s at most, at most %s more than idle\n", FormatBytes(r.Idle), FormatBytes(r.Peak), FormatBytes(r.Added))
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// watchMemory looks at the servers' memory until stop is called, which fills in the report.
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
		for ; ctx.Err() == nil; pause(ctx, 100*time.Millisecond) {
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
		return n, errors.New("the leader is none of the servers")
	}
	return n, nil
}

// Push has messages pushed to an endpoint in this process with each of the concurrencies: first as fast as they are
// published, which gives the rate, then at half of that rate, which gives the time from publish to callback. w says how
// long each takes.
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
			// Enough consumers for every push that may be under way, and never many more publishers than those.
			one.Publishers, one.Consumers, one.ReceiveMax = min(w.Publishers, 2*concurrency), min(concurrency, 64), (concurrency+63)/64
			if half {
				one.Rate = max(1, rate/2)
			}
			d := &PushDriver{HTTPDriver: HTTPDriver{Addrs: []string{leader.HTTP}, Workload: one}, Concurrency: &at}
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
	return r, nil
}

// disruptedPushRate is how many messages a second are pushed while a server is disrupted: a gap shows to a few milliseconds.
const disruptedPushRate = 500

// PushDisrupted has messages pushed, disrupts the leader after a third of the time, and reports the longest time without a
// push from then on: until the next leader pushes. Clients, the endpoint's acknowledgements among them, use the other servers.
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
	watch := newGapWatch(1, -1) // one stream of pushes, and no victim among its clients
	begin, wait := inBackground(func() error { return disrupt(ctx, s, w.Duration/3, d, leader.ID, watch) })
	driver := &PushDriver{HTTPDriver: HTTPDriver{Addrs: others, Workload: w, Timeout: disruptedTimeout}}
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
		return r, errors.New("nothing was pushed after the leader was disrupted, which says nothing: try a longer duration")
	}
	var seen DisruptReport
	watch.fill(&seen, ended)
	r.Rows = append(r.Rows, QueueRow{
		Name: "push, --kill " + string(d), Messages: res.Acknowledged, Elapsed: res.Elapsed, PerSecond: perSecond(res.Acknowledged, res.Elapsed),
		Gap: seen.Gap, GapBefore: seen.GapBefore, Failed: res.Failed,
	})
	return r, nil
}

// Keys publishes over HTTP without and with idempotency keys in turn, pairs times, and compares: single messages, then
// batches. Before that it publishes live messages with keys, which stay known.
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

// delayMargin is how long after the last one was published the first delayed message falls due.
const delayMargin = 10 * time.Second

// Delayed publishes messages that fall due evenly within a time, as long after they were published, and reports how late
// consumers got them.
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

// largeClient sends and receives large messages over HTTP, one call after the other on each goroutine.
type largeClient struct {
	http  *http.Client
	topic string // its URL
	body  []byte
	// moved counts bytes of bodies, those on their way there as well.
	moved atomic.Int64
	// gate is locked while nothing is to be sent or received.
	gate sync.RWMutex
}

func (c *largeClient) wait() {
	c.gate.RLock()
	defer c.gate.RUnlock()
}

// counted is a body, there or back, that counts what was read of it.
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
		text, _ := io.ReadAll(io.LimitReader(res.Body, 4<<10)) // as much of the reason as there is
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

// receive receives one message, compares it, and calls back before it acknowledges it.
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

// largeRetention is that of large messages: long enough for the slowest disk, and short enough to leave it again.
const largeRetention = 10 * time.Minute

// Large sends a message of this size, receives and acknowledges it, so many times one after the other.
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

// Small messages take turns without and with large ones beside them: a disk that stands still now and then does so in one turn or another.
const (
	besideTurns   = 5
	besideTurnMin = time.Second
)

// Beside publishes small messages at the workload's rate, in turn alone and while atOnce clients send, receive and
// acknowledge messages of this size, one after the other each, and compares the latencies turn by turn.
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
	// Each client's first message is sent before anything is measured: so there is something to receive from the start, and the logs have made their files.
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
	c.gate.Lock() // but for the turns with large messages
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
					pause(background, time.Second) // a disk that cannot keep up says so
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
		return r, errors.Join(append(refused, errors.New("no large message moved, which says nothing: try a longer duration"))...)
	}
	slices.Sort(ratios)
	rows[1].Ratio = ratios[len(ratios)/2]
	rows[1].Moved = perSecond(moved, elapsed)
	return r, nil
}

// readOne reads the one message of a multipart answer, which is to be body, and returns its receipt handle.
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
		return "", fmt.Errorf("more than one message came: %w", err)
	}
	return part.Header.Get(wire.HeaderReceipt), nil
}

var errOtherBody = errors.New("another message came back than was sent")

// remaining is what of a body is still to come. To compare takes less from the machine that is measured than a hash would.
type remaining []byte

// Write implements io.Writer.
func (r *remaining) Write(b []byte) (int, error) {
	if !bytes.HasPrefix(*r, b) {
		return 0, errOtherBody
	}
	*r = (*r)[len(b):]
	return len(b), nil
}
