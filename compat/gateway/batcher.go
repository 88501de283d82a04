package gateway

import (
	"context"
	"slices"
	"strconv"
	"strings"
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
}

// shortageWindow is how long the gateway checks the replica count before each batch of publishes, after it has found too few replicas
// connected or confirming.
const shortageWindow = time.Minute

// replicaLagMax is the lag, in seconds, above which a replica is not counted. A primary lists a dead replica for a minute.
const replicaLagMax = 5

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
		d.of, d.conn, d.putBack = nil, nil, nil
	}
}

// sendBatch sends a batch and its WAIT in one pipeline, and sets each job's result.
func (l *publishBatchers) sendBatch(conn *dedicated, batch []*batchJob) {
	durability := Worth{Timeout: l.g.o.Worth.Timeout}
	ctx := context.WithoutCancel(batch[0].ctx) // one caller's cancellation must not fail the whole batch
	cmds := make([]valkey.Completed, 0, len(batch)+2)
	c := conn.get(ctx, batch[0].client, l.g.o.Target.IAM)
	ctx, cancel := context.WithTimeout(ctx, 2*durability.Timeout+time.Second)
	defer cancel()
	if err := l.countReplicas(ctx, c, batch); err != nil {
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
	if waitErr == nil && int(copies) < l.g.o.Worth.Replicas || waitRefused(waitErr) {
		l.lastShortage.Store(time.Now().Unix())
	}
	broken := false
	for i, j := range batch {
		j.err = j.parseReply(results[i])
		j.copies, j.unsynced = int(copies), unsynced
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

// waitRefused reports whether an error of WAIT is permanent: the command is missing or forbidden.
func waitRefused(err error) bool {
	return lacksCommand(err) || isReply(err, "NOPERM")
}

// countReplicas counts the primary's healthy replicas, and makes the publishes that asked for all replicas wait for that many. If replicas
// were recently missing and are still too few, it returns an error before anything is published; otherwise each client retry would store
// another unconfirmed copy.
func (l *publishBatchers) countReplicas(ctx context.Context, c valkey.DedicatedClient, batch []*batchJob) error {
	shortage := time.Since(time.Unix(l.lastShortage.Load(), 0)) < shortageWindow
	if !shortage && !slices.ContainsFunc(batch, func(j *batchJob) bool { return j.all }) {
		return nil
	}
	// XLEN only pins the connection to the topic's shard.
	results := c.DoMulti(ctx, c.B().Xlen().Key(batch[0].topic).Build(), c.B().Info().Section("replication").Build(),
		c.B().Wait().Numreplicas(0).Timeout(1).Build())
	if err := results[2].Error(); waitRefused(err) {
		return errs.New(errs.Unsupported, "this publish must wait for replicas, and the upstream refuses WAIT (ElastiCache Serverless does not have it), so nothing was stored: %v", err)
	}
	info, err := results[1].ToString()
	if err != nil && !isServerError(err) {
		return notSentError{err} // nothing was published yet
	} else if err != nil {
		return err
	}
	fields := parseInfo(info)
	connected, _ := strconv.Atoi(fields["connected_slaves"])
	for name, about := range fields {
		if !strings.HasPrefix(name, "slave") || !strings.Contains(about, "state=") {
			continue
		}
		_, lag, _ := strings.Cut(about, ",lag=")
		lag, _, _ = strings.Cut(lag, ",")
		silent, _ := strconv.Atoi(lag) // the replica's lag in seconds; a healthy replica reports to its primary once a second
		if !strings.Contains(about, "state=online") || silent > replicaLagMax {
			connected-- // the replica is still syncing or is down, so it cannot confirm
		}
	}
	wanted := l.g.o.Worth.Replicas
	// Reject the batch for too few replicas only on a primary. A demoted one is left to fail the write with READONLY.
	if shortage && connected < wanted && fields["role"] == "master" {
		l.lastShortage.Store(time.Now().Unix())
		return errs.New(errs.ZonesUnavailable, "the upstream has %d of the %d replicas that have to confirm a message: nothing was stored", connected, wanted)
	}
	for _, j := range batch {
		if j.all {
			j.durability.Replicas = max(wanted, connected)
		}
	}
	return nil
}
