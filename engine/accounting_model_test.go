package engine

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// accountModel follows every message through every group from the results of commands alone. It does not predict which message a receive
// gets: the other models do.
type accountModel struct {
	t        *testing.T
	r        *rand.Rand
	a, b     *testLog // b evicts chunks, restarts and loses its caches
	messages []*accountMessage
	groups   []*accountGroup
	// deletes allows XDEL and XTRIM. The reason under which a deleted message is counted depends on what the group does next.
	deletes bool
}

// accountRetention is the default retention of the model's topic.
const accountRetention = 12 * time.Second

type accountMessage struct {
	id              proto.MessageID
	concurrencyKey  string
	dep             string
	due, expiry     int64
	visibleAt       uint64 // the index of the entry that appended it to the log; 0 while it is delayed
	off             uint64
	stream          proto.StreamID
	deleted, purged bool
	named           bool // its sender named the retention
}

type accountGroup struct {
	name      string
	settings  proto.GroupSettings
	owed      map[*accountMessage]*accountEntry // pending and parked messages
	gone      map[*accountMessage]bool          // lost messages
	lost      proto.Lost
	reported  proto.Lost
	cancelled map[*accountMessage]bool
}

type accountEntry struct {
	state         proto.MessageState // StateReady, StateLeased or StateParked
	until, expiry int64
	attempts      uint32 // deliveries that count against MaxDeliveries
	grantedAt     uint64 // log index
	receipt       proto.Receipt
	cancelled     bool // only the lease is left
}

func (g *accountGroup) lose(x *accountMessage, why proto.LossReason) {
	if o := g.owed[x]; o == nil || !o.cancelled {
		proto.LossCounts(&g.lost)[why]++
		g.gone[x] = true
	}
	delete(g.owed, x)
}

func (g *accountGroup) fail(x *accountMessage, at int64) {
	switch o, s := g.owed[x], &g.settings; {
	case x.deleted, o.cancelled:
		g.lose(x, proto.LostRemoved)
	case s.MaxDeliveries == 0 || o.attempts < s.MaxDeliveries:
		o.state = proto.StateReady
	case s.Park == settings.Off:
		g.lose(x, proto.LostMaxDeliveries)
	default:
		g.park(x, at)
	}
}

// outlives reports whether a dead letter may be kept beyond its message's retention.
func (g *accountGroup) outlives(x *accountMessage) bool {
	return !x.named || g.settings.Park == settings.On || g.settings.ParkedRetention > 0
}

func (g *accountGroup) park(x *accountMessage, at int64) {
	o := g.owed[x]
	o.state = proto.StateParked
	if g.outlives(x) {
		o.expiry = max(o.expiry, at+cmp.Or(g.settings.ParkedRetention, 7*24*time.Hour).Milliseconds())
	}
}

// parkIfExpired makes a message a dead letter at the time at, if it expires by the time by.
func (g *accountGroup) parkIfExpired(x *accountMessage, by, at int64) {
	if o := g.owed[x]; o != nil && !o.cancelled && g.settings.Park != settings.Off && o.state != proto.StateParked && o.expiry <= by && !x.deleted && (at < o.expiry || g.outlives(x)) {
		g.park(x, at)
	}
}

func (g *accountGroup) advance(now int64) {
	for x, o := range g.owed {
		if o.state == proto.StateLeased && o.until <= now && o.until < o.expiry {
			g.fail(x, o.until)
		}
		if x.visibleAt == 0 {
			g.parkIfExpired(x, now, now)
		}
		g.parkIfExpired(x, now, o.expiry)
		switch {
		case g.owed[x] == nil || o.expiry > now:
		case o.state == proto.StateParked:
			g.lose(x, proto.LostDeadLetterExpired)
		default:
			g.lose(x, proto.LostExpired)
		}
	}
}

func (m *accountModel) do(c proto.Command) proto.Result {
	m.t.Helper()
	m.b.now = m.a.now
	x, y := m.a.do(c), m.b.do(c)
	_, hashA := m.a.e.StateHash()
	if _, hashB := m.b.e.StateHash(); !bytes.Equal(proto.AppendResult(nil, &x), proto.AppendResult(nil, &y)) || hashA != hashB {
		m.t.Fatalf("entry %d, %T %+v: the replicas differ:\n%s\n%s", len(m.a.entries), c, c, describeKeyed(m.a.e), describeKeyed(m.b.e))
	}
	for _, x := range m.messages {
		if x.visibleAt == 0 && !x.purged && x.due <= m.a.now.Cluster {
			m.locate(x)
		}
	}
	return x
}

func (m *accountModel) locate(x *accountMessage) {
	x.visibleAt = uint64(len(m.a.entries))
	x.off = order.Endless // it has expired before its delay ended
	if b, i, _ := m.a.e.shard.Topics.ByID(m.a.e.shard.Topics.ByName["t"], x.id); b != nil {
		x.off, x.stream = b.Base+uint64(i), b.StreamOf(i)
	}
}

func (m *accountModel) pass(d time.Duration) {
	m.a.pass(d)
	for _, g := range m.groups {
		g.advance(m.a.now.Cluster)
	}
	m.do(&proto.Tick{})
}

func (m *accountModel) newMessage() proto.NewMessage {
	n := keyedMessage(oneOf(m.r, proto.HeaderKey, proto.HeaderConcurrencyKey, proto.HeaderConcurrencyKey), oneOf(m.r, "a", "a", "b", "c", ""))
	n.Deployment, n.Retention = oneOf(m.r, "", "", "x", "y"), oneOf(m.r, 0, 0, 4*time.Second, 20*time.Second, time.Minute, time.Hour)
	n.RetentionDefault = n.Retention == 0
	return n
}

func (m *accountModel) accepted(n *proto.NewMessage, id proto.MessageID) {
	now := m.a.now.Cluster
	x := &accountMessage{id: id, dep: n.Deployment, due: now + n.Delay.Milliseconds(), named: n.Retention > 0}
	x.expiry = now + cmp.Or(n.Retention, n.Delay+accountRetention).Milliseconds()
	if n.Delay > 0 {
		x.expiry = max(x.expiry, x.due+60_000)
	}
	if len(n.Headers) > 0 && n.Headers[0].Name == proto.HeaderConcurrencyKey {
		x.concurrencyKey = n.Headers[0].Value
	}
	m.messages = append(m.messages, x)
	if n.Delay == 0 {
		m.locate(x)
	}
	for _, g := range m.groups {
		g.owed[x] = &accountEntry{state: proto.StateReady, expiry: x.expiry}
	}
}

func (m *accountModel) find(is func(x *accountMessage) bool) *accountMessage {
	return m.messages[slices.IndexFunc(m.messages, is)]
}

func (m *accountModel) lease(g *accountGroup, x *accountMessage, receipt proto.Receipt, until int64) {
	o := g.owed[x]
	if o == nil || o.state != proto.StateReady {
		m.t.Fatalf("entry %d: group %s received offset %d, which is %+v", len(m.a.entries), g.name, x.off, o)
	}
	o.state, o.until, o.receipt, o.grantedAt = proto.StateLeased, until, receipt, uint64(len(m.a.entries))
	o.attempts++
	delete(g.gone, x)
	delete(g.cancelled, x)
}

func (m *accountModel) delivered(g *accountGroup, ds []proto.Delivery, visibility time.Duration) {
	for _, d := range ds {
		m.lease(g, m.find(func(x *accountMessage) bool { return x.id == d.ID }), d.Receipt, m.a.now.Cluster+visibility.Milliseconds())
	}
}

func (m *accountModel) stateOf(g *accountGroup, x *accountMessage) proto.MessageState {
	state, _ := group.Of(m.a.e.shard.Topics.ByName["t"]).ByName[g.name].At(m.a.now.Cluster).StateOf(x.off, proto.Deployment(x.dep))
	return state
}

func (m *accountModel) settle(g *accountGroup, x *accountMessage) {
	o, now := g.owed[x], m.a.now.Cluster
	s := &proto.Settle{Topic: "t", Group: g.name, Receipts: []proto.Receipt{o.receipt}, Op: oneOf(m.r, proto.Acknowledge, proto.Acknowledge, proto.Release, proto.Release, proto.HandOff, proto.TakeBack, proto.Return, proto.Extend, proto.Snooze)}
	if s.Op == proto.Release || s.Op == proto.Extend || s.Op == proto.Snooze {
		s.Visibility = oneOf(m.r, 0, time.Second, 5*time.Second)
	}
	if s.Op == proto.Release {
		s.Reason = oneOf(m.r, "", "one", "two")
	}
	res := m.do(s)
	if res.Codes[0] == errs.CoalescedPending && m.r.IntN(3) > 0 {
		s.Op, s.Coalesced = proto.AcknowledgeCoalesced, uint32(res.Count)
		res = m.do(s)
	}
	switch code := res.Codes[0]; {
	case code == errs.CoalescedPending || code == errs.ExtendPastExpiry:
	case code == errs.Cancelled && o.cancelled && s.Op == proto.Extend:
	case code != errs.OK:
		m.t.Fatalf("entry %d: %+v gave %v", len(m.a.entries), s, code)
	case o.cancelled:
		delete(g.owed, x)
	case s.Op == proto.Snooze:
		o.attempts, o.state = max(o.attempts, 1)-1, proto.StateReady
		if x.deleted {
			g.fail(x, now)
		}
		g.parkIfExpired(x, now+s.Visibility.Milliseconds(), now)
	case s.Op == proto.Acknowledge || s.Op == proto.AcknowledgeCoalesced:
		delete(g.owed, x)
		m.covered(g, x, o.grantedAt, int(s.Coalesced))
	case s.Op == proto.Extend && s.Visibility > 0:
		o.until = now + s.Visibility.Milliseconds()
	case s.Op == proto.HandOff || s.Op == proto.TakeBack || s.Op == proto.Return:
		o.attempts = max(o.attempts, 1) - 1
		fallthrough
	default:
		g.fail(x, now)
		g.parkIfExpired(x, now+s.Visibility.Milliseconds(), now)
	}
}

// covered settles the messages that an acknowledgement may cover and did: those of its concurrency key that are older than the delivery,
// and as many newer ones as the consumer has confirmed.
func (m *accountModel) covered(g *accountGroup, holder *accountMessage, grantedAt uint64, confirmed int) {
	for _, x := range m.messages {
		o := g.owed[x]
		if o == nil || o.state != proto.StateReady || x.visibleAt == 0 || x.concurrencyKey == "" || x.concurrencyKey != holder.concurrencyKey || m.stateOf(g, x) != proto.StateAcknowledged {
			continue
		}
		if x.visibleAt > grantedAt {
			confirmed--
			if confirmed < 0 {
				m.t.Fatalf("entry %d: group %s covered offset %d with a delivery that began before it", len(m.a.entries), g.name, x.off)
			}
		}
		delete(g.owed, x)
	}
}

// check asserts the invariant: what the model has pending or parked is so in the engine, and the rest of what no consumer has
// acknowledged or covered is counted as lost.
func (m *accountModel) check(final bool) {
	for _, g := range m.groups {
		where := fmt.Sprintf("entry %d, group %s %+v", len(m.a.entries), g.name, g.settings)
		for x, o := range g.owed {
			if x.visibleAt == 0 || o.cancelled {
				continue
			}
			if got := m.stateOf(g, x); got != o.state && (got != proto.StateWaiting || o.state != proto.StateReady) {
				m.t.Fatalf("%s: offset %d is %v, want %v", where, x.off, got, o.state)
			}
		}
		for _, x := range m.messages {
			if x.visibleAt == 0 || x.expiry <= m.a.now.Cluster || m.a.e.shard.Topics.ByName["t"].Removed(x.off) {
				continue
			}
			if got := m.stateOf(g, x); got == proto.StateLost != g.gone[x] || got == proto.StateCancelled != g.cancelled[x] {
				m.t.Fatalf("%s: offset %d is %v; lost is %t, and cancelled %t", where, x.off, got, g.gone[x], g.cancelled[x])
			}
		}
		q := proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: g.name}
		a, errA := m.a.e.Query(q)
		b, errB := m.b.e.Query(q)
		if errA != nil || errB != nil {
			m.t.Fatal(errA, errB)
		}
		got := a.Groups[0].Lost
		ok := got == b.Groups[0].Lost && got.Cancelled() == g.lost.Cancelled() && a.Groups[0].Ready == b.Groups[0].Ready &&
			got.Total() <= g.lost.Total() && (!final || got.Total() == g.lost.Total())
		for why, n := range got.All() {
			ok = ok && n >= proto.LossCounts(&g.reported)[why] && (m.deletes || n == proto.LossCounts(&g.lost)[why])
		}
		if !ok {
			m.t.Fatalf("%s: lost %v and %v, before %v, want %v", where, got, b.Groups[0].Lost, g.reported, g.lost)
		}
		g.reported = got
	}
}

// start makes a group owe all live messages, or only the delayed ones. Dead letters stay.
func (m *accountModel) start(g *accountGroup, at proto.StartKind) {
	for _, x := range m.messages {
		o := g.owed[x]
		live := !x.purged && x.expiry > m.a.now.Cluster && (x.visibleAt == 0 || at == proto.StartBeginning && !m.a.e.shard.Topics.ByName["t"].Removed(x.off))
		switch {
		case o != nil && o.state == proto.StateParked:
		case live:
			delete(g.gone, x)
			delete(g.cancelled, x)
			g.owed[x] = &accountEntry{state: proto.StateReady, expiry: x.expiry}
		case o != nil && at == proto.StartBeginning && !x.deleted: // a redriven dead letter that has outlived its message
		case o != nil:
			g.lose(x, proto.LostSkipped)
		}
	}
}

func (m *accountModel) addGroup(name string) {
	g, at := &accountGroup{name: name, owed: make(map[*accountMessage]*accountEntry)}, oneOf(m.r, proto.StartBeginning, proto.StartBeginning, proto.StartEnd)
	g.gone, g.cancelled = make(map[*accountMessage]bool), make(map[*accountMessage]bool)
	if name == "valkey" {
		m.do(&proto.StreamGroup{Op: proto.GroupCreate, Key: "t", Group: name, Last: at == proto.StartEnd, EntriesRead: -1})
	} else {
		g.settings = proto.GroupSettings{MaxDeliveries: oneOf[uint32](m.r, 0, 1, 2, 3), Park: settings.Choice(m.r.IntN(3)), ParkedRetention: oneOf(m.r, 0, 2*time.Minute)}
		m.do(&proto.GroupSet{Topic: "t", Group: name, Create: true, Start: proto.Start{Kind: at}, Settings: &g.settings})
	}
	m.groups = append(m.groups, g)
	m.start(g, at)
}

func (m *accountModel) readStream(g *accountGroup) {
	c := &proto.StreamReadGroup{Group: g.name, Consumer: "c", Streams: []proto.StreamPosition{{Key: "t", New: true}}, Count: 3, NoAck: m.r.IntN(4) == 0}
	res := m.do(c)
	if res.Stream == nil {
		return
	}
	for _, entry := range res.Stream.Reads[0].Entries {
		x := m.find(func(x *accountMessage) bool { return x.stream == entry.ID })
		m.lease(g, x, proto.Receipt{}, order.Never)
		if c.NoAck || m.r.IntN(2) == 0 && m.do(&proto.StreamAck{Key: "t", Group: g.name, IDs: []proto.StreamID{x.stream}}).Count == 1 {
			delete(g.owed, x)
		}
	}
}

// remove deletes messages from the topic. A leased one can still be acknowledged.
func (m *accountModel) remove(c proto.Command) {
	m.do(c)
	for _, x := range m.messages {
		if x.visibleAt == 0 || x.off == order.Endless || !m.a.e.shard.Topics.ByName["t"].Removed(x.off) {
			continue
		}
		x.deleted = true
		for _, g := range m.groups {
			if o := g.owed[x]; o != nil && o.state != proto.StateLeased {
				g.lose(x, proto.LostRemoved)
			}
		}
	}
}

// changeJob cancels or retries a message.
func (m *accountModel) changeJob(g *accountGroup, x *accountMessage) {
	if x.visibleAt == 0 { // TestTenantModel cancels delayed messages
		return
	}
	c := &proto.Job{Topic: "t", Group: g.name, Op: oneOf(m.r, proto.CancelJob, proto.CancelJob, proto.RetryJob), IDs: []proto.MessageID{x.id}}
	code := m.do(c).Codes[0]
	o := g.owed[x]
	open := o != nil && !o.cancelled && !x.deleted && (c.Op == proto.CancelJob || o.state != proto.StateLeased)
	switch {
	case open != (code == errs.OK):
		m.t.Fatalf("entry %d: %+v of %+v gave %v", len(m.a.entries), c, o, code)
	case !open:
	case c.Op == proto.CancelJob:
		proto.LossCounts(&g.lost)[proto.Cancelled]++
		g.cancelled[x], o.cancelled = true, true
		if o.state != proto.StateLeased || g.name == "valkey" {
			delete(g.owed, x)
		}
	case o.state == proto.StateParked:
		o.state, o.attempts = proto.StateReady, 0
	}
}

func (m *accountModel) manage(g *accountGroup, x *accountMessage) {
	switch op := m.r.IntN(20); {
	case op < 6:
		s := &proto.GroupSettings{Ordered: m.r.IntN(4) == 0, Fair: m.r.IntN(3) == 0, KeyConcurrency: oneOf(m.r, 0, 0, 2), InitialDelay: oneOf(m.r, 0, 0, time.Second),
			ExcludeDeployments: oneOf(m.r, nil, nil, []string{"x"})}
		m.do(oneOf[proto.Command](m.r, &proto.GroupOverride{Topic: "t", Group: g.name, Settings: oneOf(m.r, s, nil)},
			&proto.GroupSet{Topic: "t", Group: g.name, Settings: s, Only: proto.OnlyOrdered | proto.OnlyFair | proto.OnlyKeyConcurrency | proto.OnlyInitialDelay | proto.OnlyDeployment}))
	case op < 11:
		c := &proto.Parked{Topic: "t", Group: g.name, Op: oneOf(m.r, proto.Redrive, proto.Redrive, proto.Drop), Max: 1000}
		m.do(c)
		for x, o := range g.owed {
			if o.state == proto.StateParked && c.Op == proto.Drop {
				g.lose(x, proto.LostDropped)
			} else if o.state == proto.StateParked {
				o.state, o.attempts = proto.StateReady, 0
			}
		}
	case op < 13:
		at := oneOf(m.r, proto.StartBeginning, proto.StartEnd)
		m.do(&proto.GroupSet{Topic: "t", Group: g.name, Seek: true, Start: proto.Start{Kind: at}})
		m.start(g, at)
	case op < 14:
		m.do(&proto.Purge{Topic: "t"})
		for _, x := range m.messages {
			x.purged = true
		}
		for _, g := range m.groups {
			for x := range g.owed {
				g.lose(x, proto.LostPurged)
			}
		}
	case op < 16 && len(m.groups) < 3:
		m.addGroup([]string{"", "late", "valkey"}[len(m.groups)])
	case m.deletes:
		m.remove(oneOf[proto.Command](m.r, &proto.StreamDelete{Key: "t", IDs: []proto.StreamID{x.stream}}, &proto.StreamTrim{Key: "t", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 8}}))
	}
}

func (m *accountModel) step() {
	r, g, visibility := m.r, oneOf(m.r, m.groups...), oneOf(m.r, time.Second, 3*time.Second, 10*time.Second)
	op := r.IntN(100)
	if op < 16 || len(m.messages) == 0 {
		p := &proto.Publish{Topic: "t", Messages: []proto.NewMessage{m.newMessage(), m.newMessage(), m.newMessage()}[:1+r.IntN(3)]}
		p.Messages[0].Delay = oneOf(r, 0, 0, 3*time.Second)
		published := m.do(p).Published
		for i := range p.Messages {
			m.accepted(&p.Messages[i], published.ID(i))
		}
		return
	}
	switch x := m.messages[len(m.messages)-1-r.IntN(min(len(m.messages), 12))]; {
	case op < 28:
		m.pass(oneOf(r, time.Millisecond, time.Second, time.Second, 4*time.Second, 15*time.Second))
	case op < 32:
		m.b.checkpoint()
		if r.IntN(2) == 0 {
			m.b.close()
			m.b.open()
		}
	case op < 34:
		group.Of(m.b.e.shard.Topics.ByName["t"]).ByName[g.name].Keys.DropIndexes()
	case op < 39:
		m.changeJob(g, x)
	case g.name == "valkey":
		m.readStream(g)
	case op < 58:
		m.delivered(g, m.do(&proto.Receive{Topic: "t", Group: g.name, Max: 1 + r.IntN(4), Visibility: visibility, Deployment: oneOf(r, "", "", "x", "y")}).Deliveries, visibility)
	case op < 62:
		m.delivered(g, m.do(&proto.ReceiveID{Topic: "t", Group: g.name, ID: x.id, Visibility: visibility}).Deliveries, visibility)
	case op < 67:
		n := m.newMessage()
		res := m.do(&proto.Hold{Topic: "t", Group: g.name, Visibility: visibility, Publish: &proto.Publish{Topic: "t", Messages: []proto.NewMessage{n}}})
		m.accepted(&n, res.Published.ID(0))
		m.delivered(g, res.Deliveries, visibility)
		g.owed[m.messages[len(m.messages)-1]].attempts = 0
	case op < 88:
		for _, x := range m.messages {
			if o := g.owed[x]; o != nil && o.state == proto.StateLeased && r.IntN(2) == 0 {
				m.settle(g, x)
			}
		}
	default:
		m.manage(g, x)
	}
}

// TestEveryMessageIsAccountedFor checks invariant I23 with all features mixed at random.
func TestEveryMessageIsAccountedFor(t *testing.T) {
	eachKeyedSeed(t, func(t *testing.T, r *rand.Rand) {
		m := &accountModel{t: t, r: r, deletes: r.IntN(3) == 0, a: openTest(t, Options{pageShift: 2}),
			b: openTest(t, Options{pageShift: 2, residentSlots: oneOf(r, -1, -1, 0), RecentBytes: -1})}
		defer func() { m.a.close(); m.b.close() }()
		m.do(&proto.Init{ClusterID: "c", Level: feature.Max})
		m.addGroup("g")
		m.do(&proto.TopicSet{Topic: "t", Create: true, Settings: &proto.TopicSettings{DropAcknowledged: r.IntN(4) == 0, RetentionDefault: accountRetention}})
		for range 400 {
			m.step()
			m.check(false)
		}
		m.pass(8 * 24 * time.Hour)
		m.check(true)
	})
}
