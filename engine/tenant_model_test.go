package engine

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// withFlags returns s with the settings priorities and deadLetterBlocksKey.
func withFlags(s proto.GroupSettings, priorities, blocks bool) proto.GroupSettings {
	settings.Groups.Find("priorities").Set(&s, settings.Value{N: uint64(proto.Flags(priorities))})
	settings.Groups.Find("deadLetterBlocksKey").Set(&s, settings.Value{N: uint64(proto.Flags(blocks))})
	return s
}

func withPriority(m proto.NewMessage, priority int) proto.NewMessage {
	if priority != 0 {
		m.Headers = append(m.Headers, proto.Header{Name: proto.HeaderPriority, Value: strconv.Itoa(priority)})
	}
	return m
}

// tenantCommand returns a command of feature level 11 for the message of d, or for a key.
func tenantCommand(r *rand.Rand, d proto.Delivery) proto.Command {
	key, ids := oneOf(r, "a", "b"), []proto.MessageID{d.ID}
	return oneOf[proto.Command](r,
		&proto.ConfigureKey{Topic: "t", Group: "g", Key: key, SetsPause: true, PauseFor: oneOf(r, 0, 0, 2*time.Second)},
		&proto.ConfigureKey{Topic: "t", Group: "g", Key: key, SetsRate: true, SetsConcurrency: true,
			Settings: proto.KeySettings{Rate: oneOf[uint64](r, 0, 86400), Concurrency: oneOf[uint64](r, 0, 1, 3)}},
		&proto.Settle{Topic: "t", Group: "g", Op: proto.Snooze, WholeKey: r.IntN(2) == 0, Reason: "429",
			Visibility: oneOf(r, time.Second, 7*time.Second), Receipts: []proto.Receipt{d.Receipt}},
		&proto.Job{Topic: "t", Group: "g", Op: proto.CancelJob, IDs: ids},
		&proto.Job{Topic: "t", Group: "g", Op: proto.RestoreJob, IDs: ids},
		&proto.Job{Topic: "t", Op: proto.EraseJob, IDs: ids},
		&proto.Parked{Topic: "t", Group: "g", Op: oneOf(r, proto.Redrive, proto.Drop), Max: 2, Filter: proto.ParkedFilter{Key: key}})
}

// tenantModel is keyedModel at the highest feature level, where a message that expires becomes a dead letter.
type tenantModel struct {
	keyedModel
	t *testing.T
	r *rand.Rand
	l *testLog
	// delayed has the messages that are not due yet. Their until is the due time.
	delayed []*keyedModelMessage
	// requeued has the waiting messages that count as ready, and expires each message's own expiry.
	requeued  map[*keyedModelMessage]bool
	expires   map[*keyedModelMessage]int64
	cancelled uint64
}

var tenantKeys = []string{"a", "b", "c"}

func (m *tenantModel) now() int64 { return m.l.now.Cluster }

func (m *tenantModel) park(x *keyedModelMessage) {
	x.state, x.expiry = proto.StateParked, order.Never
	delete(m.requeued, x)
}

func (m *tenantModel) release(x *keyedModelMessage, due int64) {
	x.state, x.until = proto.StateWaiting, due
	if x.attempts >= m.settings.MaxDeliveries || x.expiry <= due {
		m.park(x)
	}
}

func (m *tenantModel) requeue(x *keyedModelMessage) {
	x.state, x.until, x.attempts, m.requeued[x] = proto.StateWaiting, m.now(), 0, true
}

func (x *keyedModelMessage) unfinished() bool {
	return x.state == proto.StateAny || x.state >= proto.StateLeased && x.state <= proto.StateParked
}

// pass lets time pass, and applies an entry so that the delayed messages come due.
func (m *tenantModel) pass(d time.Duration) {
	m.l.pass(d)
	m.l.do(&proto.Tick{})
	for len(m.delayed) > 0 && m.delayed[0].until <= m.now() {
		x := m.delayed[0]
		x.published, m.messages, m.delayed = m.now(), append(m.messages, x), m.delayed[1:]
		if x.state == proto.StateCancelled {
			m.cancelled++
		}
	}
	for _, x := range m.messages {
		if x.state == proto.StateLeased && x.until <= m.now() {
			m.release(x, x.until)
		}
		if x.unfinished() && x.expiry <= m.now() {
			m.park(x)
		}
	}
}

func (m *tenantModel) configure() {
	r, old := m.r, m.settings
	s := oneOf(r, proto.GroupSettings{Ordered: true}, proto.GroupSettings{Ordered: true, Fair: true}, proto.GroupSettings{Fair: true},
		proto.GroupSettings{KeyConcurrency: 2}, proto.GroupSettings{})
	s.MaxDeliveries, s.Park = 2, settings.On
	m.settings = withFlags(s, r.IntN(3) > 0 || !settings.ByKey(&s), s.Ordered && r.IntN(3) > 0)
	m.l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &m.settings})
	if !s.Fair || settings.Prioritized(&old) != settings.Prioritized(&m.settings) ||
		settings.DeadLetterBlocksKey(&old) != settings.DeadLetterBlocksKey(&m.settings) {
		clear(m.turns)
	}
}

func (m *tenantModel) publish(deps []string) {
	r := m.r
	x := &keyedModelMessage{key: oneOf(r, "a", "a", "b", "c", ""), dep: oneOf(r, deps...), priority: oneOf(r, 0, 0, 0, 1, 2, 3, 5), published: m.now()}
	n := withPriority(keyedMessage(proto.HeaderKey, x.key), x.priority)
	n.Deployment, n.Retention = x.dep, oneOf(r, 7*time.Second, time.Hour, time.Hour)
	if r.IntN(5) == 0 {
		n.Delay, n.Retention, x.until = 2*time.Second, time.Hour, m.now()+2000
		m.delayed = append(m.delayed, x)
	} else {
		m.messages = append(m.messages, x)
	}
	res := m.l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{n}})
	x.d.ID, x.expiry = res.Published.ID(0), m.now()+n.Retention.Milliseconds()
	m.expires[x] = x.expiry
}

func (m *tenantModel) receive(dep string) {
	c := &proto.Receive{Topic: "t", Group: "g", Max: 1 + m.r.IntN(4), Visibility: 5 * time.Second, Deployment: dep, Existing: true}
	waits, err := m.l.e.Park(c, m.l.now, nil)
	if off := m.next(dep, m.now()); err != nil || waits != (off < 0) {
		m.t.Fatalf("%+v: a long poll waits: %t, %v; the next offset is %d", m.settings, waits, err, off)
	}
	ds := m.l.do(c).Deliveries
	for _, d := range ds {
		if off := m.next(dep, m.now()); off != int(d.Receipt.Offset) {
			m.t.Fatalf("entry %d, %+v: delivered offset %d, want %d", len(m.l.entries), m.settings, d.Receipt.Offset, off)
		}
		x := m.messages[d.Receipt.Offset]
		m.lease(x, d, m.now()+5000)
		m.takeTurn(x, m.now())
		delete(m.requeued, x)
		if k := m.keys[x.key]; k.rated {
			k.nextToken = m.now() + 1000
			m.keys[x.key] = k
		}
	}
	if off := m.next(dep, m.now()); len(ds) < c.Max && off >= 0 {
		m.t.Fatalf("entry %d, %+v: offset %d was not delivered", len(m.l.entries), m.settings, off)
	}
}

func (m *tenantModel) settle(x *keyedModelMessage) {
	r := m.r
	s := &proto.Settle{Topic: "t", Group: "g", Op: oneOf(r, proto.Acknowledge, proto.Release, proto.Release, proto.Snooze), Receipts: []proto.Receipt{x.d.Receipt}}
	s.Visibility = oneOf(r, time.Second, 4*time.Second)
	until := m.now() + s.Visibility.Milliseconds()
	switch s.Op {
	case proto.Acknowledge:
		x.state = proto.StateAcknowledged
	case proto.Snooze:
		s.WholeKey = r.IntN(2) == 0
		if k := m.keys[x.key]; x.key != "" && (s.WholeKey || m.settings.Ordered && x.expiry <= until) {
			k.pausedUntil = max(k.pausedUntil, until)
			m.keys[x.key] = k
		}
		if s.WholeKey && x.key != "" {
			until = m.now()
		}
		x.attempts--
		fallthrough
	default:
		m.release(x, until)
	}
	if code := m.l.do(s).Codes[0]; code != errs.OK {
		m.t.Fatalf("%+v gave %v", s, code)
	}
}

func (m *tenantModel) configureKey(key string) {
	c, k := &proto.ConfigureKey{Topic: "t", Group: "g", Key: key}, m.keys[key]
	switch m.r.IntN(7) {
	case 0:
		c.SetsPause, c.Settings.PausedUntil, k.pausedUntil = true, proto.UntilResumed, order.Never
	case 1:
		c.SetsPause, c.PauseFor, k.pausedUntil = true, 2*time.Second, m.now()+2000
	case 2:
		c.SetsRate, k.rated = true, !k.rated
		c.Settings.Rate, k.nextToken = 86400*uint64(proto.Flags(k.rated)), 0
	case 3:
		c.SetsConcurrency, k.concurrency = true, m.r.IntN(4)
		c.Settings.Concurrency = uint64(k.concurrency)
	default:
		c.SetsPause, k.pausedUntil = true, 0
	}
	switch code := m.l.do(c).Code; {
	case c.Settings.Concurrency > 1 && m.settings.Ordered && code == errs.Conflict:
	case code != errs.OK:
		m.t.Fatalf("%+v gave %v", c, code)
	default:
		m.keys[key] = k
	}
}

// find runs the scan for a key's messages.
func (m *tenantModel) find(key, group string) (ids []proto.MessageID) {
	for r := (query.KeyMessages{Topic: "t", Group: group, Key: key}); ; {
		page, err := query.With(m.l.e.Query, r)
		if err != nil {
			m.t.Fatal(err)
		}
		ids, r.After = append(ids, page.IDs...), page.Next
		if page.Next == "" {
			return ids
		}
	}
}

// erase erases a key, and checks that nothing returns its messages.
func (m *tenantModel) erase(key string) {
	if ids := m.find(key, ""); len(ids) > 0 {
		m.l.do(&proto.Job{Topic: "t", Op: proto.EraseJob, IDs: ids})
	}
	for _, x := range slices.Concat(m.messages, m.delayed) {
		if x.key != key || x.removed {
			continue
		}
		if x.unfinished() || slices.Contains(m.delayed, x) {
			m.cancelled++
		}
		x.state, x.removed = proto.StateAcknowledged, true
		if _, err := query.With(m.l.e.Query, query.Timeline{Topic: "t", ID: x.d.ID}); errs.CodeOf(err) != errs.MessageNotFound {
			m.t.Fatalf("the timeline of an erased message gave %v", err)
		}
	}
	m.delayed = slices.DeleteFunc(m.delayed, func(x *keyedModelMessage) bool { return x.removed })
}

// changeJob cancels a message, or takes a cancelled one back.
func (m *tenantModel) changeJob(x *keyedModelMessage) {
	c, delayed := &proto.Job{Topic: "t", Group: "g", Op: proto.CancelJob, IDs: []proto.MessageID{x.d.ID}}, slices.Contains(m.delayed, x)
	switch {
	case x.state == proto.StateCancelled && delayed:
		c.Op, x.state = proto.RetryJob, proto.StateAny
	case x.state == proto.StateCancelled && m.expires[x] > m.now() && !x.removed && x.expiry != order.Never:
		c = m.l.restoreOf(x.d.ID)
		m.requeue(x)
	case !x.unfinished() || x.state == proto.StateLeased:
		return
	default:
		x.state = proto.StateCancelled
		if !delayed {
			m.cancelled++
		}
	}
	if code := m.l.do(c).Codes[0]; code != errs.OK {
		m.t.Fatalf("%+v gave %v", c, code)
	}
}

func (m *tenantModel) changeDeadLetters(key string) {
	c := &proto.Parked{Topic: "t", Group: "g", Op: oneOf(m.r, proto.Redrive, proto.Redrive, proto.Drop), Max: oneOf(m.r, 1, 1000), Filter: proto.ParkedFilter{Key: key}}
	got, n := m.l.do(c).Count, 0
	for _, x := range m.messages {
		if x.state == proto.StateParked && (key == "" || x.key == key) && n < c.Max {
			n, x.state = n+1, proto.StateAcknowledged
			if c.Op == proto.Redrive {
				m.requeue(x)
			}
		}
	}
	want(m.t, "changed dead letters", got, int64(n))
}

// holds reports whether a key delivers nothing now, apart from the delays of its retries.
func (m *tenantModel) holds(key string) bool {
	k := m.keys[key]
	if k.pausedUntil > m.now() || k.nextToken > m.now() {
		return true
	}
	for i, x := range m.messages {
		ready := x.state == proto.StateAny || x.state == proto.StateWaiting && (x.until <= m.now() || !m.settings.Ordered)
		if x.key == key && ready && !m.blocked(i) {
			return false
		}
	}
	return true
}

// compareCounts checks the counts of each key, and the group's.
func (m *tenantModel) compareCounts() {
	var held uint64
	for _, key := range tenantKeys {
		var counts [proto.StateCancelled + 1]uint64
		var ready, unfinished uint64
		for _, x := range m.messages {
			if x.key == key {
				counts[x.state]++
				ready += uint64(proto.Flags(x.state == proto.StateAny || x.state == proto.StateWaiting && m.requeued[x]))
			}
		}
		for _, x := range slices.Concat(m.messages, m.delayed) {
			unfinished += uint64(proto.Flags(x.key == key && x.unfinished()))
		}
		if m.holds(key) {
			held += ready
		}
		page, err := query.With(m.l.e.Query, query.Key{Topic: "t", Group: "g", Key: key})
		if err != nil {
			m.t.Fatal(err)
		}
		k := page.Keys[0]
		want(m.t, "counts of "+key, [4]uint64{k.Ready, k.Inflight, k.Waiting, k.Parked},
			[4]uint64{counts[proto.StateAny], counts[proto.StateLeased], counts[proto.StateWaiting], counts[proto.StateParked]})
		want(m.t, "pause of "+key, k.Settings.PausedUntil != 0, m.keys[key].pausedUntil > m.now())
		want(m.t, "unfinished messages of "+key, uint64(len(m.find(key, "g"))), unfinished)
	}
	info, err := query.With(m.l.e.Query, query.Group{Topic: "t", Group: "g"})
	if err != nil {
		m.t.Fatal(err)
	}
	want(m.t, "held", info.Held, held)
	want(m.t, "cancelled", info.Lost.Cancelled(), m.cancelled)
}

// TestTenantModel compares every delivery and count with the model's, through priorities, settings of single keys, snoozes,
// dead letters that block, cancellations, erasures and restarts.
//
//tier:models
func TestTenantModel(t *testing.T) {
	eachKeyedSeed(t, func(t *testing.T, r *rand.Rand) {
		l := openTest(t, Options{residentSlots: oneOf(r, -1, 0), pageShift: 2, RecentBytes: oneOf[int64](r, -1, 0), indexBytes: oneOf[int64](r, -1, 0),
			segmentMessages: oneOf(r, 2, 8, 0)})
		defer func() { l.close() }()
		l.do(&proto.Init{ClusterID: "c", Level: feature.Max})
		m := &tenantModel{t: t, r: r, l: l, requeued: map[*keyedModelMessage]bool{}, expires: map[*keyedModelMessage]int64{},
			turns: map[turnOf]group.Turn{}, keys: map[string]keyedModelKey{}}
		m.configure()
		deps := oneOf(r, []string{""}, []string{"", "x", "y"})
		for range 400 {
			all := slices.Concat(m.messages, m.delayed)
			switch op := r.IntN(100); {
			case op < 24 || len(all) == 0:
				m.publish(deps)
			case op < 44:
				m.receive(oneOf(r, deps...))
			case op < 58:
				for _, x := range m.messages {
					if x.state == proto.StateLeased && r.IntN(2) == 0 {
						m.settle(x)
					}
				}
			case op < 65:
				m.configureKey(oneOf(r, tenantKeys...))
			case op < 71:
				m.changeJob(all[len(all)-1-r.IntN(min(len(all), 6))])
			case op < 76:
				m.changeDeadLetters(oneOf(r, "a", "b", "c", ""))
			case op < 77:
				m.erase(oneOf(r, tenantKeys...))
			case op < 79:
				m.configure()
			case op < 85:
				m.compareCounts()
			case op < 87:
				l.checkpoint()
			case op < 88:
				l.close()
				l.open()
			default:
				m.pass(oneOf(r, time.Millisecond, time.Second, 3*time.Second))
			}
		}
		if m.epoch == 0 {
			t.Error("nothing was delivered")
		}
	})
}
