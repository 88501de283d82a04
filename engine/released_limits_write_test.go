package engine

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

var (
	writeLimits = flag.String("write-limits", "", "draw the logs of TestReleasedLimitsReplay into this file")
	limitsLevel = flag.Uint("limits-level", feature.Max, "the highest feature level of those logs")
)

// A limitTheme lets one log dwell on some rules. All commands can occur in every log.
type limitTheme struct {
	name string
	// frequent names the steps that it takes more often.
	frequent []string
	// roomy raises the limits on leases, so that groups grow until their work takes steps.
	roomy bool
	// header, if set, gives most messages a key.
	header string
	// deployed gives most messages a deployment.
	deployed bool
}

var limitThemes = []limitTheme{
	{name: "leases", frequent: []string{"publish", "receive", "receive", "receiveID", "read"}},
	{name: "retries", frequent: []string{"receive", "settle", "settle", "job", "redrive", "announce"}, roomy: true},
	{name: "undelivered", frequent: []string{"publish", "shed", "subscribe", "wait", "redrive"}},
	{name: "cleanups", frequent: []string{"backlog", "configure", "seek", "consumers", "trim"}, roomy: true},
	{name: "keys", frequent: []string{"receive", "settle", "configure", "job"}, header: proto.HeaderKey},
	{name: "large-keys", frequent: []string{"backlog", "receive", "configure"}, header: proto.HeaderKey, roomy: true},
	{name: "coalescing", frequent: []string{"receive", "settle", "receiveID"}, header: proto.HeaderConcurrencyKey},
	{name: "deployments", frequent: []string{"subscribe", "subscribe", "receive", "delete"}, deployed: true, roomy: true},
	{name: "valkey", frequent: []string{"read", "read", "claim", "nack", "ack", "consumers"}},
}

// TestWriteLimitLogs draws two logs of each theme. Above level 9, the second begins one level lower.
func TestWriteLimitLogs(t *testing.T) {
	if *writeLimits == "" {
		t.Skip("needs -write-limits")
	}
	level, outcomes := uint32(*limitsLevel), map[string]int{}
	var logs []limitLog
	for i, theme := range slices.Concat(limitThemes, limitThemes) {
		second := i / len(limitThemes)
		log := limitLog{Name: fmt.Sprint(theme.name, "-", second+1), GroupLeases: 12, Allowance: 4, ShardLeases: 16,
			Consumers: 3, Scanned: 200, LookAhead: 32, SharedUndelivered: 2000}
		if theme.roomy {
			log.GroupLeases, log.Allowance, log.ShardLeases = 300, 50, 400
		}
		w := &limitWriter{testLog: log.open(t, Options{}), limitTheme: theme, outcomes: outcomes,
			r: rand.New(rand.NewPCG(uint64(level), uint64(i))), delivered: map[string][]proto.Delivery{},
			published: map[string][]proto.MessageID{}, pending: map[string][]proto.StreamID{}}
		w.write(max(level-uint32(second), feature.Oldest), level)
		for _, en := range w.entries {
			log.Entries = append(log.Entries, en.data)
		}
		logs = append(logs, log)
		w.close()
	}
	for _, outcome := range slices.Sorted(maps.Keys(outcomes)) {
		t.Log(outcomes[outcome], outcome)
	}
	writeLimitLogs(t, *writeLimits, logs)
}

// A limitWriter draws the commands of one log from the results so far.
type limitWriter struct {
	*testLog
	limitTheme
	r *rand.Rand
	// topic and group are those of the next command.
	topic, group string
	// published is by topic, and the other two are by topic and group.
	published map[string][]proto.MessageID
	delivered map[string][]proto.Delivery
	pending   map[string][]proto.StreamID
	revision  uint64
	outcomes  map[string]int
}

func (w *limitWriter) write(from, to uint32) {
	const entries = 700
	w.apply(&proto.Init{ClusterID: "c", Secret: []byte("a secret"), Level: from})
	if w.name == "valkey" { // such groups have a limit of their own
		for _, group := range []string{"g", "h"} {
			w.send(&proto.StreamGroup{Op: proto.GroupCreate, Key: "t", Group: group, Create: true})
		}
	}
	steps := w.steps()
	names := slices.Concat(slices.Sorted(maps.Keys(steps)), slices.Repeat(w.frequent, 4),
		slices.Repeat([]string{"publish", "receive", "settle", "wait"}, 4))
	for i := 0; len(w.entries) < entries; i++ {
		if len(w.entries) > entries/3 && w.e.Level() < to {
			w.apply(&proto.Level{Level: to})
		}
		if i%12 == 0 {
			w.topic, w.group = oneOf(w.r, "t", "t", "t", "u"), oneOf(w.r, "g", "g", "h")
			if w.sometimes(3) {
				steps[oneOf(w.r, "configure", "configure", "subscribe")]()
			}
		}
		steps[oneOf(w.r, names...)]()
	}
}

// send applies a command, unless it is of a later feature level.
func (w *limitWriter) send(c proto.Command) (res proto.Result) {
	if c.Kind().Level() > w.e.Level() {
		return res
	}
	res = w.apply(c)[0]
	what := fmt.Sprintf("%T", c)
	if settle, ok := c.(*proto.Settle); ok {
		what += fmt.Sprint(" ", settle.Op)
	}
	w.outcomes[fmt.Sprint(what, " ", res.Code, " counts=", res.Count > 0)]++
	for _, code := range res.Codes {
		w.outcomes[fmt.Sprint(what, " each ", code)]++
	}
	for i := range res.Published.Count {
		w.published[w.topic] = append(w.published[w.topic], res.Published.ID(int(i)))
	}
	key := w.topic + w.group
	w.delivered[key] = append(w.delivered[key], res.Deliveries...)
	for _, d := range res.Deliveries {
		w.pending[key] = append(w.pending[key], d.Stream)
	}
	if res.Stream != nil {
		for _, read := range res.Stream.Reads {
			for _, e := range read.Entries {
				w.pending[key] = append(w.pending[key], e.ID)
			}
		}
	}
	return res
}

func (w *limitWriter) sometimes(oneIn int) bool { return w.r.IntN(oneIn) == 0 }

func (w *limitWriter) seconds(choices ...int) time.Duration {
	return time.Duration(oneOf(w.r, choices...)) * time.Second
}

// someOf returns up to four values, mostly recent ones.
func someOf[T any](r *rand.Rand, values []T) (some []T) {
	for range min(1+r.IntN(4), len(values)) {
		some = append(some, values[len(values)-1-r.IntN(min(len(values), oneOf(r, 3, 6, 12, 100)))])
	}
	return some
}

func (w *limitWriter) deployment() string {
	if w.deployed || w.sometimes(10) {
		return oneOf(w.r, "", "blue", "green", "old")
	}
	return ""
}

func (w *limitWriter) publish(n int) *proto.Publish {
	m := proto.NewMessage{Body: []byte("m"), Retention: w.seconds(5, 20, 60, 60, 3600, 3600), Deployment: w.deployment()}
	m.RetentionDefault = w.e.Level() >= feature.Level10 && !w.sometimes(3)
	p := &proto.Publish{Topic: w.topic}
	for range n {
		m.Headers = nil
		if w.header != "" && !w.sometimes(8) {
			m.Headers = []proto.Header{{Name: w.header, Value: fmt.Sprint(w.r.IntN(max(3, n/3)))}}
		}
		p.Messages = append(p.Messages, m)
	}
	return p
}

func (w *limitWriter) settings() proto.GroupSettings {
	s := proto.GroupSettings{MaxDeliveries: oneOf[uint32](w.r, 0, 1, 2, 2, 3), ParkedRetention: w.seconds(0, 0, 120),
		Park: oneOf(w.r, 0, settings.On, settings.On), MaxConcurrency: oneOf(w.r, 0, 0, 0, 5)}
	if w.e.Level() >= feature.Level10 && w.sometimes(6) {
		s.Park = settings.Off
	}
	if w.header == proto.HeaderKey {
		s.Ordered, s.Fair, s.KeyConcurrency = w.sometimes(2), w.sometimes(2), oneOf(w.r, 0, 2)
		if w.sometimes(3) {
			s = withRates(s, "100/s", 100, oneOf(w.r, "6/m", "1/s"), 2)
		}
	} else if w.sometimes(8) {
		s = withRates(s, "30/m", 3, "100/s", 100)
	}
	if w.sometimes(3) {
		settings.Groups.Find("parkedUndeliveredBytesMax").Set(&s, settings.Value{N: oneOf[uint64](w.r, 500, 5000)})
	}
	return s
}

func (w *limitWriter) settle(deliveries []proto.Delivery) {
	ops := []proto.SettleOp{proto.Acknowledge, proto.Acknowledge, proto.Extend, proto.Release, proto.Release, proto.Route,
		proto.TakeBack, proto.AcknowledgeCoalesced, proto.HandOff, proto.Postpone, proto.Reject}
	if w.e.Level() >= feature.Level10 {
		ops = append(ops, proto.Snooze)
	}
	c := &proto.Settle{Topic: w.topic, Group: w.group, Op: oneOf(w.r, ops...), Visibility: w.seconds(0, 0, 2, 30, 7200)}
	switch c.Op {
	case proto.Release, proto.Postpone, proto.Reject:
		c.Reason = oneOf(w.r, "", "no", "never")
	case proto.AcknowledgeCoalesced:
		c.Coalesced = oneOf[uint32](w.r, 1, 100)
	default:
	}
	for _, d := range deliveries {
		c.Receipts = append(c.Receipts, d.Receipt)
	}
	if len(c.Receipts) > 0 {
		w.send(c)
	}
}

// subscribe sets the override that push subscriptions would.
func (w *limitWriter) subscribe() {
	w.revision++
	c := &proto.GroupOverride{Topic: w.topic, Group: w.group, Revision: w.revision}
	var subscribers []settings.Subscriber
	for _, deployment := range slices.Compact([]string{w.deployment(), w.deployment()}) {
		s := w.settings()
		s.Deployment = deployment
		subscribers = append(subscribers, settings.Subscriber{Group: s})
	}
	override := settings.WithSubscribers(proto.GroupSettings{}, subscribers)
	if w.deployed && w.sometimes(2) {
		override = settings.WithRoster(override, &settings.Roster{Partial: w.sometimes(2), Sharing: settings.Sharing(w.r.IntN(3)),
			Statuses: map[string]settings.DeploymentStatus{oneOf(w.r, "old", "green"): settings.DeploymentStatus(1 + w.r.IntN(3))}})
	}
	override = settings.WithRetiring(override, w.deployed && w.sometimes(6))
	if !w.sometimes(6) {
		c.Settings = &override
	}
	w.send(c)
}

func (w *limitWriter) steps() map[string]func() {
	r := w.r
	ids := func() []proto.StreamID { return append(someOf(r, w.pending[w.topic+w.group]), proto.StreamID{Ms: 1}) }
	consumer := func() string { return oneOf(r, "a", "a", "b", "c", "d") }
	receive := func(n int) proto.Result {
		return w.send(&proto.Receive{Topic: w.topic, Group: w.group, Max: n, Visibility: w.seconds(1, 3, 30, 30, 600),
			MaxConcurrency: oneOf(r, 0, 0, 0, 0, 6), Deployment: w.deployment()})
	}
	read := func(n uint64) {
		w.send(&proto.StreamReadGroup{Group: w.group, Consumer: consumer(), Count: n, NoAck: w.sometimes(10),
			Claim: w.sometimes(5), Streams: []proto.StreamPosition{{Key: w.topic, New: !w.sometimes(8)}}})
	}
	return map[string]func(){
		"wait": func() {
			w.pass(w.seconds(1, 1, 2, 4, 10, 45))
			if w.sometimes(2) {
				w.send(&proto.Tick{})
			}
		},
		"publish": func() { w.send(w.publish(1 + r.IntN(10))) },
		"delay": func() {
			p := w.publish(1)
			p.Messages[0].Delay, p.Messages[0].Retention = 3*time.Second, time.Minute
			w.send(p)
		},
		"hold": func() {
			w.send(&proto.Hold{Topic: w.topic, Group: w.group, Visibility: w.seconds(2, 30), Publish: w.publish(1)})
		},
		"backlog": func() {
			w.send(w.publish(60))
			if w.header == "" && w.sometimes(3) {
				read(50)
			} else if res := receive(50); w.sometimes(2) {
				w.settle(res.Deliveries)
			}
		},
		"receive": func() {
			if res := receive(oneOf(r, 1, 3, 10)); w.sometimes(3) {
				w.settle(res.Deliveries)
			}
		},
		"receiveID": func() {
			for _, id := range someOf(r, w.published[w.topic]) {
				w.send(&proto.ReceiveID{Topic: w.topic, Group: w.group, ID: id, Visibility: w.seconds(2, 30)})
			}
		},
		"settle": func() { w.settle(someOf(r, w.delivered[w.topic+w.group])) },
		"job": func() {
			c := &proto.Job{Topic: w.topic, Group: w.group, Op: oneOf(r, proto.CancelJob, proto.RetryJob),
				IDs: someOf(r, w.published[w.topic]), DryRun: w.sometimes(10)}
			for _, d := range someOf(r, w.delivered[w.topic+w.group]) {
				c.IDs = append(c.IDs, d.ID)
			}
			w.send(c)
		},
		"redrive": func() {
			w.send(&proto.Parked{Topic: w.topic, Group: w.group, Op: oneOf(r, proto.Redrive, proto.Redrive, proto.Drop),
				Max: oneOf(r, 2, 20), Filter: proto.ParkedFilter{Error: oneOf(r, "", "", "", "never")}})
		},
		"announce": func() {
			c := &proto.Announced{Topic: w.topic, Group: w.group}
			w.send(c)
			a, _ := w.e.Query(proto.Query{Kind: proto.QueryUnannounced, Topic: w.topic, Group: w.group, Max: 3})
			if len(a.Parked) > 0 {
				c.Receipts = parkings(a.Parked)
				w.send(c)
			}
		},
		"shed": func() { w.send(&proto.Shed{Room: oneOf[uint64](r, 0, 1000, 1<<30)}) },
		"configure": func() {
			s := w.settings()
			s.Visibility, s.InitialDelay = w.seconds(0, 0, 5), w.seconds(0, 0, 0, 0, 2)
			if w.deployed && w.sometimes(3) {
				s.ExcludeDeployments = []string{"green"}
			}
			if w.sometimes(3) {
				s = announcing(s)
			}
			w.send(&proto.GroupSet{Topic: w.topic, Group: w.group, Create: true, Settings: &s})
		},
		"subscribe": w.subscribe,
		"seek": func() {
			w.send(&proto.GroupSet{Topic: w.topic, Group: w.group, Seek: true,
				Start: proto.Start{Kind: oneOf(r, proto.StartBeginning, proto.StartEnd, proto.StartID), ID: ids()[0]}})
		},
		"prepare": func() {
			w.send(&proto.Prepare{Topic: w.topic, Group: w.group, Keys: 3, Restore: w.sometimes(2)})
		},
		"delete": func() {
			switch r.IntN(8) {
			case 0:
				w.send(&proto.Purge{Topic: w.topic})
			case 1:
				w.send(&proto.KeyCopy{From: "t", To: "u", Replace: true})
			case 2, 3, 4:
				s := &proto.TopicSettings{DropAcknowledged: w.sometimes(2), RetentionMax: w.seconds(0, 120, 7200)}
				w.send(&proto.TopicSet{Topic: w.topic, Settings: s})
			default:
				w.send(&proto.GroupDelete{Topic: w.topic, Group: w.group})
				w.subscribe()
			}
		},
		"read": func() { read(oneOf[uint64](r, 1, 4, 15)) },
		"ack": func() {
			w.send(&proto.StreamAck{Key: w.topic, Group: w.group, IDs: ids(), Delete: w.sometimes(4), Refs: proto.RefPolicy(r.IntN(3))})
		},
		"nack": func() {
			w.send(&proto.StreamNack{Key: w.topic, Group: w.group, IDs: ids(), Mode: proto.NackMode(r.IntN(3)),
				RetryCount: oneOf[int64](r, -1, -1, 0, 5), Force: w.sometimes(3)})
		},
		"claim": func() {
			if w.sometimes(3) {
				w.send(&proto.StreamAutoClaim{Key: w.topic, Group: w.group, Consumer: consumer(), Count: 4, JustID: w.sometimes(3)})
				return
			}
			w.send(&proto.StreamClaim{Key: w.topic, Group: w.group, Consumer: consumer(), IDs: ids(), MinIdle: oneOf[int64](r, 0, 0, 2000),
				Idle: -1, Time: -1, RetryCount: oneOf[int64](r, -1, -1, 0, 5), Force: w.sometimes(3), JustID: w.sometimes(3)})
		},
		"consumers": func() {
			w.send(&proto.StreamGroup{Key: w.topic, Group: w.group, Consumer: consumer(), ID: ids()[0], Create: true,
				Op: oneOf(r, proto.GroupCreate, proto.GroupSetID, proto.GroupAddConsumer, proto.GroupDelConsumer, proto.GroupDelConsumer)})
		},
		"trim": func() {
			refs := proto.RefPolicy(r.IntN(3))
			if w.sometimes(2) {
				w.send(&proto.StreamDelete{Key: w.topic, IDs: ids(), Refs: refs})
				return
			}
			w.send(&proto.StreamTrim{Key: w.topic, Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: oneOf[uint64](r, 10, 80), Refs: refs}})
		},
	}
}
