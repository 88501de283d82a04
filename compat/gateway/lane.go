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
)

// laneIdle is the idle time after which a lane stops.
const laneIdle = 10 * time.Second

// laneBatch limits the publishes that share one WAIT.
const laneBatch = 512

// lanes runs the publishes that wait for replicas. WAIT covers only its own connection's writes and
// blocks that connection. So each topic has a lane: a dedicated connection that sends publishes in
// batches, each followed by one WAIT. Publishes that arrive meanwhile form the next batch (group
// commit).
type lanes struct {
	g       *Gateway
	mu      sync.Mutex
	byTopic map[string]*lane
	closed  bool
	running sync.WaitGroup
	keep    int // with more lanes than this, connections are released between batches
	// lacked is the last time, in Unix seconds, that there were too few replicas.
	lacked atomic.Int64
}

// lackedFor is how long after a shortage of replicas each batch counts them before it publishes.
const lackedFor = time.Minute

// replicaSilence is the lag, in seconds, above which a replica is not counted. Its primary lists it
// for a minute.
const replicaSilence = 5

type lane struct {
	topic string
	jobs  chan *laneJob
}

// laneJob is a queued publish. done is closed once its result is set.
type laneJob struct {
	*publishJob
	ctx    context.Context
	client valkey.Client
	err    error
	done   chan struct{}
}

func (l *lanes) init(g *Gateway) { l.g, l.byTopic, l.keep = g, make(map[string]*lane), blockingMost/4 }

// close rejects new jobs and waits for the lanes to stop.
func (l *lanes) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.running.Wait()
}

// run queues a publish and waits for its result.
func (l *lanes) run(ctx context.Context, c valkey.Client, job *publishJob) error {
	j := &laneJob{publishJob: job, ctx: ctx, client: c, done: make(chan struct{})}
	if err := l.enter(j); err != nil {
		return err
	}
	// A queued job runs even if ctx ends, so always wait for its outcome.
	<-j.done
	return j.err
}

// enter queues a job in its topic's lane, starting the lane if needed.
func (l *lanes) enter(j *laneJob) error {
	for {
		l.mu.Lock()
		if l.closed {
			l.mu.Unlock()
			return errs.Of(errs.Draining)
		}
		a := l.byTopic[j.topic]
		if a == nil {
			a = &lane{topic: j.topic, jobs: make(chan *laneJob, laneBatch)}
			l.byTopic[j.topic] = a
			l.running.Add(1)
			go func() {
				defer l.running.Done()
				l.serve(a)
			}()
		}
		// Send under the lock: a lane stops only while it holds the lock and its queue is empty.
		select {
		case a.jobs <- j:
			l.mu.Unlock()
			return nil
		default:
		}
		l.mu.Unlock()
		timer := time.NewTimer(time.Millisecond)
		select {
		case <-timer.C:
		case <-j.ctx.Done():
			timer.Stop()
			return errs.New(errs.Overloaded, "too many publishes to topic %s wait for replicas", j.topic)
		}
	}
}

// serve runs a lane until it has been idle for laneIdle.
func (l *lanes) serve(a *lane) {
	var conn dedicated
	defer conn.release()
	batch := make([]*laneJob, 0, laneBatch)
	for {
		batch = batch[:0]
		idle := time.NewTimer(laneIdle)
		select {
		case j := <-a.jobs:
			batch = append(batch, j)
		case <-l.g.ctx.Done():
		case <-idle.C:
		}
		idle.Stop()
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
		for len(batch) < laneBatch && len(a.jobs) > 0 {
			batch = append(batch, <-a.jobs)
		}
		for len(batch) > 0 {
			// Split the batch where the client was replaced: each job uses the client it was queued
			// with.
			n := 1
			for n < len(batch) && batch[n].client == batch[0].client {
				n++
			}
			l.carry(&conn, batch[:n])
			batch = batch[n:]
		}
		l.mu.Lock()
		crowded := len(l.byTopic) > l.keep
		l.mu.Unlock()
		if crowded {
			conn.release() // another lane may be waiting for a connection
		}
	}
}

// dedicated is a lane's connection.
type dedicated struct {
	of     valkey.Client
	conn   valkey.DedicatedClient
	giveUp func()
	until  time.Time // when to reconnect; zero for never
	used   time.Time
}

// laneDoubt is the idle time after which a connection is checked with PING before use.
const laneDoubt = 100 * time.Millisecond

// get returns a dedicated connection of c. The client library renews IAM logins only on its shared
// connections, so a busy lane reconnects well before its login expires.
func (d *dedicated) get(ctx context.Context, c valkey.Client, iam *IAM) valkey.DedicatedClient {
	old := d.of != nil && !d.until.IsZero() && time.Now().After(d.until)
	// Check an idle connection first: a publish on a broken one would have an unknown outcome.
	if old || d.of == c && time.Since(d.used) > laneDoubt && d.conn.Do(ctx, d.conn.B().Ping().Build()).Error() != nil {
		d.conn.Close()
		d.release()
	}
	if d.of != c {
		d.release()
		d.of = c
		if iam != nil {
			d.until = time.Now().Add(iam.loginAgain() / 10)
		}
		d.conn, d.giveUp = c.Dedicate()
	}
	return d.conn
}

func (d *dedicated) release() {
	if d.of != nil {
		d.giveUp()
		d.of, d.conn, d.giveUp = nil, nil, nil
	}
}

// carry sends a batch and its WAIT in one pipeline, and sets each job's result.
func (l *lanes) carry(conn *dedicated, batch []*laneJob) {
	worth := Worth{Timeout: l.g.o.Worth.Timeout}
	ctx := context.WithoutCancel(batch[0].ctx) // one caller's cancellation must not fail the whole batch
	cmds := make([]valkey.Completed, 0, len(batch)+2)
	c := conn.get(ctx, batch[0].client, l.g.o.Target.IAM)
	ctx, cancel := context.WithTimeout(ctx, 2*worth.Timeout+time.Second)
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
		worth.Replicas = max(worth.Replicas, j.worth.Replicas)
		worth.Fsync = worth.Fsync || j.worth.Fsync
		cmds = append(cmds, j.command(c.B()))
	}
	ms := worth.Timeout.Milliseconds()
	if worth.Fsync {
		// Send WAIT first. A replica then answers WAITAOF at once instead of with its next report,
		// up to a second later. WAIT's result is ignored, so its timeout is short.
		cmds = append(cmds, c.B().Wait().Numreplicas(int64(worth.Replicas)).Timeout(max(ms/10, 1)).Build(),
			c.B().Waitaof().Numlocal(1).Numreplicas(int64(worth.Replicas)).Timeout(ms).Build())
	} else {
		cmds = append(cmds, c.B().Wait().Numreplicas(int64(worth.Replicas)).Timeout(ms).Build())
	}
	answers := c.DoMulti(ctx, cmds...)
	conn.used = time.Now()
	last := len(answers) - 1
	var copies int64
	var waitErr error
	unsynced := false
	if worth.Fsync {
		counts, err := answers[last].AsIntSlice()
		waitErr = err
		if err == nil && len(counts) == 2 {
			unsynced, copies = counts[0] < 1, counts[1]
		}
	} else {
		copies, waitErr = answers[last].AsInt64()
	}
	if waitErr == nil && int(copies) < l.g.o.Worth.Replicas || waitRefused(waitErr) {
		l.lacked.Store(time.Now().Unix())
	}
	broken := false
	for i, j := range batch {
		j.err = j.judge(answers[i])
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
	return lacksCommand(err) || isServerError(err) && strings.HasPrefix(err.Error(), "NOPERM")
}

// countReplicas sets the jobs that wait for all replicas to the number connected now. After a
// recent shortage of replicas, it also rejects a batch that cannot be confirmed. Otherwise each
// client retry would store another copy.
func (l *lanes) countReplicas(ctx context.Context, c valkey.DedicatedClient, batch []*laneJob) error {
	lacked := time.Since(time.Unix(l.lacked.Load(), 0)) < lackedFor
	if !lacked && !slices.ContainsFunc(batch, func(j *laneJob) bool { return j.all }) {
		return nil
	}
	// XLEN only pins the connection to the topic's shard.
	answers := c.DoMulti(ctx, c.B().Xlen().Key(batch[0].topic).Build(), c.B().Info().Section("replication").Build(),
		c.B().Wait().Numreplicas(0).Timeout(1).Build())
	if err := answers[2].Error(); waitRefused(err) {
		return errs.New(errs.Unsupported, "this publish must wait for replicas, and the upstream refuses WAIT (ElastiCache Serverless does not have it), so nothing was stored: %v", err)
	}
	info, err := answers[1].ToString()
	if err != nil && !isServerError(err) {
		return unheardError{err} // nothing was published yet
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
		silent, _ := strconv.Atoi(lag) // seconds; replicas report once a second
		if !strings.Contains(about, "state=online") || silent > replicaSilence {
			connected-- // it is still syncing or is down, so it cannot confirm
		}
	}
	wanted := l.g.o.Worth.Replicas
	if lacked && connected < wanted && fields["role"] == "master" { // a demoted primary fails the write with READONLY instead
		l.lacked.Store(time.Now().Unix())
		return errs.New(errs.ZonesUnavailable, "the upstream has %d of the %d replicas that have to confirm a message: nothing was stored", connected, wanted)
	}
	for _, j := range batch {
		if j.all {
			j.worth.Replicas = max(wanted, connected)
		}
	}
	return nil
}
