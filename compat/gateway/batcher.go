package gateway

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
)

// batcherIdle is the idle time after which a topic's publish batcher stops.
const batcherIdle = 10 * time.Second

// publishesPerWait limits the publishes that share one WAIT.
const publishesPerWait = 512

// publishBatchers runs the publishes that wait for replicas. WAIT covers only its own connection's writes and blocks that connection. So
// each topic has a batcher: a dedicated connection that sends publishes in batches, each followed by one WAIT. Publishes that arrive
// meanwhile form the next batch (group commit).
type publishBatchers struct {
	g       *Gateway
	mu      sync.Mutex
	byTopic map[string]*publishBatcher
	closed  bool
	running sync.WaitGroup
	// keep limits the idle upstream connections: while more than this many topics have a batcher, each batcher releases its connection
	// after every batch.
	keep int
	// lastShortage is the last time, in Unix seconds, that there were too few replicas.
	lastShortage atomic.Int64
	// unconfirmed has, by replication ID, the offset of a write that no replica confirmed in time.
	unconfirmed sync.Map
	// aloneAt is the last time, by monotonic, at which the only primary of the upstream had no replica, or 0.
	aloneAt atomic.Int64
}

type publishBatcher struct {
	topic string
	jobs  chan *batchJob
}

// batchJob is a queued publish. done is closed once its result is set.
type batchJob struct {
	*publishJob
	ctx    context.Context
	client valkey.Client
	err    error
	done   chan struct{}
}

func (l *publishBatchers) init(g *Gateway) {
	l.g, l.byTopic, l.keep = g, make(map[string]*publishBatcher), blockingConnsMax/4
}

func (l *publishBatchers) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.running.Wait()
}

// run queues a publish and waits for its result.
func (l *publishBatchers) run(ctx context.Context, c valkey.Client, job *publishJob) error {
	j := &batchJob{publishJob: job, ctx: ctx, client: c, done: make(chan struct{})}
	if err := l.enqueue(j); err != nil {
		return err
	}
	// A queued job runs even if ctx ends, so always wait for its outcome.
	<-j.done
	return j.err
}

// enqueue queues a job in its topic's batcher, starting the batcher if needed.
func (l *publishBatchers) enqueue(j *batchJob) error {
	for {
		l.mu.Lock()
		if l.closed {
			l.mu.Unlock()
			return errs.Of(errs.Draining)
		}
		a := l.byTopic[j.topic]
		if a == nil {
			a = &publishBatcher{topic: j.topic, jobs: make(chan *batchJob, publishesPerWait)}
			l.byTopic[j.topic] = a
			l.running.Go(func() { l.serve(a) })
		}
		// Send under the lock: a batcher stops only while it holds the lock and its queue is empty.
		select {
		case a.jobs <- j:
			l.mu.Unlock()
			return nil
		default:
		}
		l.mu.Unlock()
		if !syncutil.Sleep(j.ctx, time.Millisecond) {
			return errs.New(errs.Overloaded, "too many publishes to topic %s wait for replicas", j.topic)
		}
	}
}

// serve runs a batcher until it has been idle for batcherIdle.
func (l *publishBatchers) serve(a *publishBatcher) {
	var conn dedicated
	defer conn.release()
	batch := make([]*batchJob, 0, publishesPerWait)
	for {
		batch = batch[:0]
		select {
		case j := <-a.jobs:
			batch = append(batch, j)
		case <-l.g.ctx.Done():
		case <-time.After(batcherIdle):
		}
		if len(batch) == 0 {
			l.mu.Lock()
			if len(a.jobs) == 0 {
				delete(l.byTopic, a.topic)
				l.mu.Unlock()
				return
			}
			l.mu.Unlock()
			continue
		}
		for len(batch) < publishesPerWait && len(a.jobs) > 0 {
			batch = append(batch, <-a.jobs)
		}
		for len(batch) > 0 {
			// Split the batch where the Valkey client was replaced: each publish uses the client that it was queued with.
			n := 1
			for n < len(batch) && batch[n].client == batch[0].client {
				n++
			}
			l.sendBatch(&conn, batch[:n])
			batch = batch[n:]
		}
		l.mu.Lock()
		crowded := len(l.byTopic) > l.keep
		l.mu.Unlock()
		if crowded {
			conn.release() // another batcher may be waiting for a connection
		}
	}
}

// dedicated is the upstream connection that one publish batcher uses exclusively.
type dedicated struct {
	of      valkey.Client
	conn    valkey.DedicatedClient
	putBack func()
	until   time.Time // when to reconnect; zero for never
	used    time.Time
	// replicas and silent are the results of classifyReplicas at countedAt, when the primary was at position.
	replicas, silent int
	position         position
	countedAt        time.Time
}

// pingAfterIdle is the idle time after which a connection is checked with PING before use.
const pingAfterIdle = 100 * time.Millisecond

// get returns a connection of client c for exclusive use, reusing the previous one if it still works. With IAM it reconnects well before
// the login expires, because the client library renews IAM logins only on its shared connections.
func (d *dedicated) get(ctx context.Context, c valkey.Client, iam *IAM) valkey.DedicatedClient {
	old := d.of != nil && !d.until.IsZero() && time.Now().After(d.until)
	// Check an idle connection first: a publish on a broken one would have an unknown outcome.
	if old || d.of == c && time.Since(d.used) > pingAfterIdle && d.conn.Do(ctx, d.conn.B().Ping().Build()).Error() != nil {
		d.conn.Close()
		d.release()
	}
	if d.of != c {
		d.release()
		d.of = c
		if iam != nil {
			d.until = time.Now().Add(iam.loginAgain() / 10)
		}
		d.conn, d.putBack = c.Dedicate()
	}
	return d.conn
}

func (d *dedicated) release() {
	if d.of != nil {
		d.putBack()
		d.of, d.conn, d.putBack, d.countedAt = nil, nil, nil, time.Time{}
	}
}

// sendBatch sends a batch and its WAIT in one pipeline, and sets each job's result.
func (l *publishBatchers) sendBatch(conn *dedicated, batch []*batchJob) {
	durability := Durability{Timeout: l.g.o.Durability.Timeout}
	ctx := context.WithoutCancel(batch[0].ctx) // one caller's cancellation must not fail the whole batch
	cmds := make([]valkey.Completed, 0, len(batch)+2)
	c := conn.get(ctx, batch[0].client, l.g.o.Target.IAM)
	ctx, cancel := context.WithTimeout(ctx, 2*durability.Timeout+time.Second)
	defer cancel()
	if err := l.chooseReplicas(ctx, conn, batch); err != nil {
		for _, j := range batch {
			j.err = err
			close(j.done)
		}
		conn.release()
		return
	}
	for _, j := range batch {
		durability.Replicas = max(durability.Replicas, j.durability.Replicas)
		durability.Fsync = durability.Fsync || j.durability.Fsync
		cmds = append(cmds, j.command(c.B()))
	}
	ms := durability.Timeout.Milliseconds()
	if durability.Fsync {
		// Send WAIT first. A replica then answers WAITAOF at once instead of with its next report, up to a second later. WAIT's result is
		// ignored, so its timeout is short.
		cmds = append(cmds, c.B().Wait().Numreplicas(int64(durability.Replicas)).Timeout(max(ms/10, 1)).Build(),
			c.B().Waitaof().Numlocal(1).Numreplicas(int64(durability.Replicas)).Timeout(ms).Build())
	} else {
		cmds = append(cmds, c.B().Wait().Numreplicas(int64(durability.Replicas)).Timeout(ms).Build())
	}
	results := c.DoMulti(ctx, cmds...)
	conn.used = time.Now()
	last := len(results) - 1
	var copies int64
	var waitErr error
	unsynced := false
	if durability.Fsync {
		counts, err := results[last].AsIntSlice()
		waitErr = err
		if err == nil && len(counts) == 2 {
			unsynced, copies = counts[0] < 1, counts[1]
		}
	} else {
		copies, waitErr = results[last].AsInt64()
	}
	if waitErr == nil && int(copies) < l.g.o.Durability.Replicas || waitRefused(waitErr) {
		l.lastShortage.Store(time.Now().Unix())
	}
	// The replica may have left since it was counted. The publishes then have all the copies that they can get.
	alone := waitErr == nil && copies == 0 && durability.Replicas > 0 && l.g.o.Durability.AnyReplica && l.replicasHaveLeft(ctx, conn, batch[0].topic)
	broken := false
	for i, j := range batch {
		j.err = j.parseReply(results[i])
		j.copies, j.unsynced = int(copies), unsynced
		if alone && !j.all {
			j.durability.Replicas = 0
		}
		if j.err == nil && waitErr != nil {
			j.err = errs.New(errs.OutcomeUnknown, "the message is on the primary, and the wait for replicas failed: %v", waitErr)
		}
		broken = broken || j.err != nil && (!isServerError(j.err) || redirected(j.err))
		close(j.done)
	}
	if broken || waitErr != nil {
		conn.release()
	}
}
