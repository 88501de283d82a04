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

// laneIdle ends a lane that has had nothing to do.
const laneIdle = 10 * time.Second

// laneBatch bounds the jobs that share one wait.
const laneBatch = 512

// lanes carry publishes that wait for replicas. WAIT is about what its own connection wrote, and holds that connection
// up; so the publishes of a topic go through one connection in batches, each batch followed by one wait for all of it.
// The batch that gathers meanwhile is the next one: group commit, with the round trip to the replicas as the clock.
type lanes struct {
	g       *Gateway
	mu      sync.Mutex
	byTopic map[string]*lane
	closed  bool
	running sync.WaitGroup
	keep    int // how many lanes there may be that keep their connections while they are idle
	// lacked is when there were last fewer replicas than a publish waits for, in Unix seconds.
	lacked atomic.Int64
}

// lackedFor is how long after that replicas are counted before anything is stored.
const lackedFor = time.Minute

// replicaSilence is how many seconds after its last report a replica does not count any more. Its server keeps it for a minute.
const replicaSilence = 5

type lane struct {
	topic string
	jobs  chan *laneJob
}

// laneJob is a publish in a lane. done is closed when its fields are set.
type laneJob struct {
	*publishJob
	ctx    context.Context
	client valkey.Client
	err    error
	done   chan struct{}
}

func (l *lanes) init(g *Gateway) { l.g, l.byTopic, l.keep = g, make(map[string]*lane), blockingMost/4 }

// close ends the lanes; jobs that are in them fail.
func (l *lanes) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.running.Wait()
}

// run carries a job out.
func (l *lanes) run(ctx context.Context, c valkey.Client, job *publishJob) error {
	j := &laneJob{publishJob: job, ctx: ctx, client: c, done: make(chan struct{})}
	if err := l.enter(j); err != nil {
		return err
	}
	// Once in the lane, the job is carried out whether or not somebody waits; so waiting is over when it is.
	<-j.done
	return j.err
}

// enter puts a job into its topic's lane, which it starts if need be.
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
		// The lane is left only with the lock held and nothing in it.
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

// serve runs a lane until it has been idle.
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
			// Jobs that entered before the client was replaced go through the client they came with.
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
			conn.release() // another lane may wait for one
		}
	}
}

// dedicated is a connection of a lane's own.
type dedicated struct {
	of     valkey.Client
	conn   valkey.DedicatedClient
	giveUp func()
	until  time.Time // when it is closed, the zero time for never
	used   time.Time
}

// laneDoubt is how long a connection may have been idle that is used without asking whether it still is one.
const laneDoubt = 100 * time.Millisecond

// get returns a connection of c. Where logins end, the client renews them on the connections that it has itself, but not on those that it has
// lent out; so a lane that is never idle takes another one well before.
func (d *dedicated) get(ctx context.Context, c valkey.Client, iam *IAM) valkey.DedicatedClient {
	old := d.of != nil && !d.until.IsZero() && time.Now().After(d.until)
	// Of a publish over one that broke meanwhile, as in a failover, the outcome would be unknown.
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

// carry sends a batch and its wait in one pipeline and hands each job its answers.
func (l *lanes) carry(conn *dedicated, batch []*laneJob) {
	worth := Worth{Timeout: l.g.o.Worth.Timeout}
	ctx := context.WithoutCancel(batch[0].ctx) // the batch belongs to many callers; none of them ends it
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
		// A wait for memories comes first: a replica answers a question about its disk at once if it has been asked about its
		// memory before, and otherwise with its next report, up to a second later. What it finds out does not matter, so it is short.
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

// countReplicas has the jobs that wait for all replicas wait for those that are connected now. Where a publish has just waited in vain it refuses what
// cannot be confirmed either: it would be stored, and stored again by publishers that repeat it.
func (l *lanes) countReplicas(ctx context.Context, c valkey.DedicatedClient, batch []*laneJob) error {
	lacked := time.Since(time.Unix(l.lacked.Load(), 0)) < lackedFor
	if !lacked && !slices.ContainsFunc(batch, func(j *laneJob) bool { return j.all }) {
		return nil
	}
	// The key leads to the shard that is asked.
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
			connected-- // it is being sent the data set, or its machine is gone, and confirms nothing
		}
	}
	wanted := l.g.o.Worth.Replicas
	if lacked && connected < wanted && fields["role"] == "master" { // any other says so itself when it is written to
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
