package gateway

import (
	"cmp"
	"context"
	"errors"
	"hash/fnv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
)

// Options configure a Gateway. Target is required. Other fields use a default when zero.
type Options struct {
	Target Target
	// Durability says how many replicas and disks must confirm each publish.
	Durability Durability
	// Require makes Open fail if the upstream cannot give this durability.
	Require Level
	// Reading selects the servers that serve peeks. The zero value is the primary.
	Reading Reading
	// Consumer is the consumer name for the gateway's leases in pending entries lists (default "tercet").
	Consumer string
	// MaxDeliveries limits the deliveries of a message to a group; 0 means no limit.
	MaxDeliveries int
	// Park is that setting of every group. It applies only to messages that were delivered.
	Park settings.Choice
	// Version is shown by /v1/node.
	Version string
	// Patience is how long Open retries an unreachable upstream, as during a failover.
	Patience time.Duration
	// Logger receives the gateway's log; the default discards it.
	Logger hclog.Logger
	// Registerer receives the gateway's metrics; the default is none.
	Registerer prometheus.Registerer
}

// Gateway is a server.Backend over an upstream. It is safe for concurrent use.
type Gateway struct {
	o        Options
	log      hclog.Logger
	up       *Upstream
	reader   *reader // nil if peeks go to the primary
	report   Report
	secret   atomic.Pointer[[]byte]
	clock    *clock
	waits    waits
	batchers publishBatchers
	acks     ackBatcher
	tasks    tasks
	metrics  *metrics
	draining atomic.Bool

	stop  context.CancelFunc
	ctx   context.Context
	group sync.WaitGroup
}

// responseTimeout is the upstream response timeout. A connection that dies silently is detected at most a second later, which leaves time
// to retry the request. Replica waits and long polls have their own timeouts.
const responseTimeout = 4 * time.Second

// startTimeouts is the deadline for probing the upstream, and again for loading the secret, in response timeouts.
const startTimeouts = 5

// Open connects to the upstream and probes it. It fails if the upstream cannot give Options.Require.
func Open(ctx context.Context, o Options) (*Gateway, error) {
	g, err := newGateway(ctx, o)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeouts*g.o.Target.timeout)
	defer cancel()
	if err := g.openSecret(ctx); err != nil {
		g.Close()
		return nil, err
	}
	g.group.Go(g.tasks.run)
	g.group.Go(g.keepSecret)
	return g, nil
}

// newGateway returns a gateway that has written nothing and does no background work.
func newGateway(ctx context.Context, o Options) (*Gateway, error) {
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	o.Consumer = cmp.Or(o.Consumer, "tercet")
	if o.Durability.Timeout <= 0 {
		o.Durability.Timeout = 5 * time.Second
	}
	o.Target.timeout = cmp.Or(o.Target.timeout, responseTimeout)
	o.Target.tokenTime, o.Target.renewed = new(atomic.Int64), new(atomic.Int64)
	up, err := connect(ctx, o)
	if err != nil {
		return nil, err
	}
	g := &Gateway{o: o, log: o.Logger, up: up}
	g.ctx, g.stop = context.WithCancel(context.Background())
	if g.metrics, err = newMetrics(o.Registerer, g); err != nil {
		up.Close()
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeouts*o.Target.timeout)
	defer cancel()
	g.report, err = probe(ctx, up.current.Load().Client, o.Target, o.Durability)
	if err == nil {
		if o.Reading.wanted() {
			g.report.probeReaders(ctx, o.Target, o.Reading)
			g.reader = newReader(o.Target, g.report.Mode, o.Reading, o.Logger)
		}
		err = g.report.Allows(o.Require)
	}
	if err != nil {
		g.stop()
		up.Close()
		return nil, err
	}
	g.o.Durability.AnyReplica = o.Durability.AnyReplica && g.report.canWait
	g.clock = g.report.clock
	g.waits.init(g)
	g.batchers.init(g)
	if g.report.Replicas < o.Durability.Replicas {
		g.batchers.lastShortage.Store(time.Now().Unix())
	}
	g.acks.init(g)
	g.tasks.init(g)
	return g, nil
}

// connect dials the upstream, retrying for Options.Patience while it is unreachable or read-only.
func connect(ctx context.Context, o Options) (*Upstream, error) {
	limited, cancel := context.WithTimeout(ctx, o.Patience)
	defer cancel()
	for logged := false; ; logged = true {
		last := limited.Err() != nil
		up, err := Connect(o.Target, o.Logger)
		if err == nil {
			c := up.current.Load().Client // SET XX on a missing key tests for a primary without writing
			if err = c.Do(ctx, c.B().Set().Key(probePrefix+"probe").Value("x").Xx().Build()).Error(); !notWritable(err) || last {
				return up, nil // any error other than "not writable" is left for the upstream probe to report
			}
			up.Close()
		}
		if !Unreachable(err) && !notWritable(err) || last {
			return nil, err
		}
		if !logged {
			o.Logger.Warn("waiting for the upstream", "upstream", o.Target.String(), "patience", o.Patience, "error", err)
		}
		// When only the time for retries is over, one last attempt to connect follows.
		if !syncutil.Sleep(limited, redialEvery) && ctx.Err() != nil {
			return nil, err
		}
	}
}

// every calls work at each interval until the gateway is closed. It logs an error with the given message and upstream key, unless
// the previous call failed in the same way.
func (g *Gateway) every(interval time.Duration, work func(context.Context) error, message, key string) {
	ticks := time.Tick(interval)
	logged := ""
	for {
		select {
		case <-g.ctx.Done():
			return
		case <-ticks:
		}
		if err := work(g.ctx); err == nil {
			logged = ""
		} else if g.ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			g.log.Warn(message, "key", key, "error", err)
		}
	}
}

// Report returns the result of Open's probe.
func (g *Gateway) Report() Report { return g.report }

// Drain makes the gateway not ready; requests are served as before.
func (g *Gateway) Drain() { g.draining.Store(true) }

// Close stops long polls and closes connections. Requests in progress fail.
func (g *Gateway) Close() error {
	g.Drain()
	g.stop()
	g.waits.close()
	g.batchers.close()
	g.group.Wait()
	g.reader.close()
	g.up.Close()
	return nil
}

// Ready implements server.Backend: requests can be expected to succeed while the upstream answers.
func (g *Gateway) Ready() error {
	if g.draining.Load() {
		return errs.Of(errs.Draining)
	}
	ctx, cancel := context.WithTimeout(g.ctx, 2*time.Second)
	defer cancel()
	err := g.up.current.Load().use(func(c valkey.Client) error {
		return anyServer(c, func(c valkey.Client) error { return c.Do(ctx, c.B().Ping().Build()).Error() })
	})
	if err != nil {
		return errs.New(errs.NoLeader, "the upstream does not respond: %v", err)
	}
	return nil
}

// Live implements server.Backend. It always succeeds: a gateway has no state that a restart would repair.
func (g *Gateway) Live() error { return nil }

// Status implements server.Backend.
func (g *Gateway) Status() raft.Status {
	return raft.Status{
		ID: "gateway", Zone: "-", Incarnation: "-", Version: g.o.Version, Role: raft.Leader, Leader: "gateway",
		ClusterID: g.o.Target.String(), Draining: g.draining.Load(),
	}
}

// Durability names the durability level of a publish, for GET /v1/cluster.
func (g *Gateway) Durability() string { return g.report.Level.String() }

// StateHash implements server.Backend: a gateway has no state.
func (g *Gateway) StateHash() (index, hash uint64) { return 0, 0 }

// noCluster returns the error for operations that only a cluster supports.
func noCluster() error {
	return errs.New(errs.Unsupported, "a gateway has no cluster of its own: its state is in the upstream")
}

// AddMember implements server.Backend.
func (g *Gateway) AddMember(context.Context, string) error { return noCluster() }

// RemoveMember implements server.Backend.
func (g *Gateway) RemoveMember(context.Context, string) error { return noCluster() }

// ReplaceMember implements server.Backend.
func (g *Gateway) ReplaceMember(context.Context, string) error { return noCluster() }

// TransferLeadership implements server.Backend.
func (g *Gateway) TransferLeadership(context.Context, string) error { return noCluster() }

// Propose implements server.Backend.
func (g *Gateway) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	cmd, err := proto.DecodeCommand(p.Command)
	if err != nil {
		return raft.Reply{}, err
	}
	if p.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, p.Timeout)
		defer cancel()
	}
	start := time.Now()
	var reply raft.Reply
	switch c := cmd.(type) {
	case *proto.Publish:
		reply, err = g.publish(ctx, c, p.Require)
		g.metrics.observe("publish", start, err)
	case *proto.Receive:
		// Schedule the task that deletes this topic's expired messages at the longest retention. It also catches messages for which no
		// gateway scheduled a deletion at publish time.
		g.tasks.schedule(task{sweepAges[len(sweepAges)-1], c.Topic}, time.Hour)
		reply, err = g.receive(ctx, c, p.Wait, p.Stop)
		g.metrics.observe("receive", start, err)
	case *proto.ReceiveID:
		reply, err = g.receiveID(ctx, c)
		g.metrics.observe("receive_id", start, err)
	case *proto.Settle:
		if c.Op == proto.Acknowledge {
			reply, err = g.acks.run(ctx, c)
		} else {
			reply, err = g.settle(ctx, c)
		}
		g.metrics.observe("settle", start, err)
	case *proto.Parked:
		reply, err = g.changeParked(ctx, c)
		g.metrics.observe("parked", start, err)
	case *proto.UploadOpen:
		return raft.Reply{}, errs.New(errs.MessageTooLarge, "the gateway accepts messages up to %d bytes and batches up to 3 MiB; a Tercet cluster accepts larger ones", limits.MessageBytesMax)
	default:
		return raft.Reply{}, errs.New(errs.Unsupported, "the gateway does not support this; a Tercet cluster does")
	}
	if err != nil {
		return raft.Reply{}, asError(err)
	}
	return reply, nil
}

// asError converts err to an *errs.Error, with code Internal if it is not one.
func asError(err error) error {
	if e, ok := errors.AsType[*errs.Error](err); ok {
		return e
	}
	return errs.New(errs.Internal, "%v", err)
}

// Query implements server.Backend.
func (g *Gateway) Query(ctx context.Context, q proto.Query) (a proto.Answer, err error) {
	switch q.Kind {
	case proto.QueryPeek:
		a, err = query.Serve(&q, func(r query.Peek) (p query.MessagePage, err error) {
			p.Messages, err = g.peek(ctx, r)
			return p, err
		})
	case proto.QueryMessage:
		a, err = query.Serve(&q, func(r query.Message) (query.Lookup, error) { return g.lookUp(ctx, r) })
	case proto.QueryParked:
		a, err = query.Serve(&q, func(r query.DeadLetters) (p query.DeadLetterPage, err error) {
			p.Next, p.Parked, err = g.listParked(ctx, r)
			return p, err
		})
	default:
		err = errs.New(errs.Unsupported, "the gateway does not support this; look at the streams with a Valkey client")
	}
	if err != nil {
		return a, asError(err)
	}
	return a, nil
}

func (g *Gateway) lookUp(ctx context.Context, r query.Message) (found query.Lookup, _ error) {
	reply, err := g.byID(ctx, &proto.ReceiveID{Topic: r.Topic, Group: r.Group, ID: r.ID, Deployment: r.Deployment}, true, true)
	switch {
	case reply.Code == errs.MessageNotFound:
		err = errs.Of(reply.Code)
	case reply.Code != errs.OK:
		found.Refusal = &reply.Result
	case len(reply.Deliveries) > 0:
		found.Message = &reply.Deliveries[0]
	}
	return found, err
}

// groupHash returns a hash of a topic name and a group name. The gateway puts it in receipt handles, to reject a receipt that belongs to
// another topic or group.
func groupHash(topic, group string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(topic))
	h.Write([]byte{0})
	h.Write([]byte(group))
	return h.Sum64()
}
