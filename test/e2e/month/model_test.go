package month

import (
	"maps"
	"slices"
	"time"
)

// The model states the rules of docs/rollouts.md over a list of messages. It shares no code with Tercet.

const (
	day             = 24 * time.Hour
	parkedRetention = 2 * day
	quietPeriod     = 15 * time.Minute
	// polledTopic has a polling worker, and the other topics have routes.
	polledTopic, pollingGroup = "jobs", "worker"
)

// A release is one version of the application's code.
type release struct {
	name string
	host int
	// files and groups have each topic's handler and consumer group.
	files, groups map[string]string
	// pin is the deployment of its messages. Without pinning all releases share one.
	pin *deployment
}

// An address is where a subscription pushes.
type address struct {
	host int
	file string
}

type deployment struct {
	id string
	// release is nil until a manifest names the deployment.
	release            *release
	pruned, handedOver bool
	subscriptions      map[string]address
	// busy is when it last published or had work, or was pruned.
	busy time.Duration
	// hosting is when another deployment last had work that is pushed to its host.
	hosting time.Duration
}

// The states of a message. The last two are reasons of losses.
const (
	waiting, parked, acknowledged = "waiting", "parked", "acknowledged"
	expired, deadLetterExpired    = "expired", "dead_letter_expired"
)

type message struct {
	from         *deployment
	topic, group string
	// unrouted is set if its deployment has no route for it, and orphan if it was sent after its
	// unpinned route was removed.
	unrouted, orphan bool
	// poison makes its first run fail.
	poison      bool
	pushed      bool
	due, expiry time.Duration
	state       string
	// runs names the release of each handler run.
	runs []string
}

func (m *message) open() bool { return m.state == waiting || m.state == parked }

type model struct {
	now time.Duration
	// handOver is the manifest's setting, and paused a topic that delivers nothing.
	handOver bool
	paused   string
	hosts    map[int]*release
	// deployments are in the order of their last apply.
	deployments []*deployment
	messages    []*message
	// seen counts the cases that the month has reached.
	seen map[string]int
}

func (m *model) send(from *release, topic string, delay time.Duration, poison bool) {
	x := &message{from: from.pin, topic: topic, group: from.groups[topic], poison: poison, state: waiting,
		due: m.now + delay, expiry: m.now + delay + day}
	_, subscribed := from.pin.subscriptions[topic]
	switch {
	case topic == polledTopic:
		x.group = pollingGroup
	case from.pin.id == "":
		x.group, x.orphan = groupOf(topic), !subscribed
	case x.group == "":
		x.group, x.unrouted = groupOf(topic), true
	}
	from.pin.busy, m.messages = m.now, append(m.messages, x)
}

func (m *model) apply(r *release, prune bool) {
	d := r.pin
	d.release, d.pruned, d.handedOver = r, false, false
	m.deployments = slices.DeleteFunc(m.deployments, func(o *deployment) bool { return o == d })
	for _, other := range m.deployments {
		if prune && !other.pruned {
			other.pruned, other.busy = true, m.now
		}
	}
	m.deployments = append(m.deployments, d)
	if prune {
		clear(d.subscriptions)
	}
	for topic, file := range r.files {
		d.subscriptions[topic] = address{r.host, file}
	}
	for _, x := range m.messages {
		x.orphan = x.orphan && r.files[x.topic] == ""
	}
}

// heir returns the release that may get a pruned deployment's messages of a topic.
func (m *model) heir(d *deployment, topic string) (heir *release) {
	for _, o := range m.deployments {
		if o.pruned || !d.pruned || o.release.groups[topic] == "" || o.release.groups[topic] != d.release.groups[topic] {
			continue
		}
		sharing := heir != nil && heir.host == d.release.host
		if o.release.host == d.release.host || !sharing && (m.handOver || d.handedOver) {
			heir = o.release
		}
	}
	return heir
}

// redrive makes a deployment's dead letters wait again. With handOver, it does so for those with an heir.
func (m *model) redrive(d *deployment, handOver bool) (n int) {
	d.handedOver = d.handedOver || handOver
	for _, x := range m.messages {
		if x.from == d && x.state == parked && x.topic != polledTopic && (!handOver || m.heir(d, x.topic) != nil) {
			x.state, n = waiting, n+1
			m.seen["redriven"]++
		}
	}
	return n
}

// poll runs the visible messages of the polling worker of a release.
func (m *model) poll(r *release) (n int) {
	for _, x := range m.messages {
		if x.from == r.pin && x.topic == polledTopic && x.state == waiting && x.due <= m.now {
			x.state, x.runs = acknowledged, append(x.runs, r.name)
			n++
		}
	}
	return n
}

func (m *model) hasWork(d *deployment, topics ...string) bool {
	return slices.ContainsFunc(m.messages, func(x *message) bool {
		return x.from == d && (x.state == waiting || x.state == parked && x.pushed) && !x.unrouted && (topics == nil || slices.Contains(topics, x.topic))
	})
}

func (m *model) lastAppliedAt(host int) *deployment {
	for _, d := range slices.Backward(m.deployments) {
		if d.release.host == host {
			return d
		}
	}
	return nil
}

// settle does everything that is due now.
func (m *model) settle() {
	for _, d := range m.deployments {
		for _, topic := range slices.Sorted(maps.Keys(d.release.files)) {
			_, subscribed := d.subscriptions[topic]
			if heir := m.heir(d, topic); heir != nil && (subscribed || m.hasWork(d, topic)) {
				d.subscriptions[topic] = address{heir.host, heir.files[topic]}
			}
		}
		if m.hasWork(d) {
			d.busy = m.now
		}
		for topic, to := range d.subscriptions {
			if host := m.lastAppliedAt(to.host); host != nil && host != d && m.hasWork(d, topic) {
				host.hosting = m.now
			}
		}
	}
	for _, x := range m.messages {
		to, subscribed := x.from.subscriptions[x.topic]
		switch {
		case x.state == parked && x.expiry <= m.now:
			x.state = deadLetterExpired
		case x.state != waiting:
		case x.expiry <= m.now && x.unrouted:
			x.state = expired
			m.seen["expired"]++
		case x.expiry <= m.now && (x.orphan || x.topic == polledTopic):
			x.state, x.expiry = parked, m.now+7*day
		case x.expiry <= m.now:
			m.park(x)
			m.seen["parked undelivered"]++
		case subscribed && x.due <= m.now && x.topic != m.paused:
			m.push(x, to)
		}
	}
}

func (m *model) push(x *message, to address) {
	code := m.hosts[to.host]
	x.pushed = true
	if code.files[x.topic] != to.file {
		m.park(x)
		return
	}
	x.state, x.runs = acknowledged, append(x.runs, code.name)
	if x.poison && len(x.runs) == 1 {
		m.park(x)
	}
	if code.pin != x.from {
		m.seen["run by other code"]++
	}
}

func (m *model) park(x *message) { x.state, x.expiry = parked, max(x.expiry, m.now+parkedRetention) }

func (m *model) advance(by time.Duration) {
	end := m.now + by
	for m.settle(); m.now < end; m.settle() {
		next := end
		for _, x := range m.messages {
			for _, at := range []time.Duration{x.due, x.expiry} {
				if x.open() && at > m.now {
					next = min(next, at)
				}
			}
		}
		m.now = next
	}
}

// counts returns how many of a group's visible messages are in each state.
func (m *model) counts(topic, group string) map[string]uint64 {
	counts := map[string]uint64{}
	for _, x := range m.messages {
		if x.topic == topic && x.group == group && x.due <= m.now {
			counts[x.state]++
		}
	}
	return counts
}
