package console

import (
	"cmp"
	"iter"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/lazysort"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/auth"
)

// row is a topic or, with Group set, a consumer group.
type row struct {
	Topic string `json:"topic"`
	Group string `json:"group,omitempty"`
	// TopicPath and GroupPath are the names, percent-encoded.
	TopicPath string `json:"topicPath"`
	GroupPath string `json:"groupPath,omitempty"`
	// Paused is the topic's or group's own pause setting. State, by contrast, is also "paused" for a group whose topic is paused.
	Paused bool `json:"paused"`
	// Published counts the messages ever published to the topic, and Groups its consumer groups.
	Published uint64 `json:"published"`
	Groups    int    `json:"groups"`
	figures
}

// entry refers to a topic or, with group set, a consumer group in a snapshot of the statistics.
type entry struct {
	topic *topicFigures
	group *groupFigures
}

func (e entry) figures() *figures {
	if e.group != nil {
		return &e.group.figures
	}
	return &e.topic.figures
}

func (e entry) row() row {
	t := e.topic
	r := row{Topic: t.name, TopicPath: escape(t.name), Paused: t.paused, Published: t.published, Groups: len(t.groups), figures: *e.figures()}
	if g := e.group; g != nil {
		r.Group, r.GroupPath, r.Paused = g.name, escape(g.name), g.paused
	}
	return r
}

func (e entry) compareName(o entry) int {
	if order := cmp.Compare(e.topic.name, o.topic.name); order != 0 || e.group == nil {
		return order
	}
	return cmp.Compare(e.group.name, o.group.name)
}

// visible yields the topics that a token may see.
func (s *snapshot) visible(p *auth.Principal) iter.Seq[*topicFigures] {
	return func(yield func(*topicFigures) bool) {
		for i := range s.topics {
			if t := &s.topics[i]; p.Allows(server.Observe, t.name) && !yield(t) {
				return
			}
		}
	}
}

// sortKeys are the columns that a list can be sorted by, besides the name.
var sortKeys = map[string]func(*figures) float64{
	"backlog":     func(f *figures) float64 { return float64(f.backlog()) },
	"ready":       func(f *figures) float64 { return float64(f.Ready) },
	"delayed":     func(f *figures) float64 { return float64(f.Delayed) },
	"inflight":    func(f *figures) float64 { return float64(f.Inflight) },
	"retrying":    func(f *figures) float64 { return float64(f.Retrying) },
	"lost":        func(f *figures) float64 { return float64(f.Lost) },
	"dead":        func(f *figures) float64 { return float64(f.Dead) },
	"storedBytes": func(f *figures) float64 { return float64(f.StoredBytes) },
	"publishRate": func(f *figures) float64 { return f.PublishRate },
	"ackRate":     func(f *figures) float64 { return f.AckRate },
	"oldest":      func(f *figures) float64 { return f.OldestSeconds },
	"state":       func(f *figures) float64 { return float64(severity[f.State]) },
	"drain": func(f *figures) float64 {
		switch {
		case f.SecondsToDrain != nil:
			return *f.SecondsToDrain
		case f.backlog() > 0:
			return math.Inf(1)
		}
		return 0
	},
}

type listing struct {
	search, sort  string
	descending    bool
	offset, limit int
}

func listingOf(q *params) listing {
	return listing{
		search: strings.ToLower(q.Get("search")), sort: q.choice("sort", append([]string{"name"}, slices.Sorted(maps.Keys(sortKeys))...)...),
		descending: q.choice("order", "asc", "desc") == "desc", offset: q.number("offset", 0, 0, math.MaxInt32), limit: q.number("limit", 50, 1, 1000),
	}
}

func (l *listing) matches(name string) bool {
	return l.search == "" || strings.Contains(strings.ToLower(name), l.search)
}

func (l *listing) matchesGroup(name string) bool {
	return l.matches(name) || l.matches(routefile.Label(name))
}

// page returns the entries of the page. Ties are in the order of their names.
func (l *listing) page(entries []entry) []entry {
	key, sign := sortKeys[l.sort], 1
	if l.descending {
		sign = -1
	}
	sorted := lazysort.Ascending(entries, func(a, b entry) int {
		if key == nil {
			return sign * a.compareName(b)
		}
		if order := cmp.Compare(key(a.figures()), key(b.figures())); order != 0 {
			return sign * order
		}
		return a.compareName(b)
	})
	var first []entry
	for e := range sorted {
		if len(first)-l.offset >= l.limit {
			break
		}
		first = append(first, e)
	}
	return first[min(l.offset, len(first)):]
}

// list is one page of topics or groups. Total counts all that match.
type list struct {
	Total int   `json:"total"`
	Rows  []row `json:"rows"`
}

func (l *listing) list(entries []entry) list { return listOf(l.page(entries), len(entries)) }

func listOf(page []entry, total int) list {
	out := list{Total: total, Rows: []row{}}
	for _, e := range page {
		out.Rows = append(out.Rows, e.row())
	}
	return out
}

func (c *Console) serveTopics(call *server.Call) (any, error) {
	q := params{Values: call.Query()}
	l := listingOf(&q)
	s, err := c.tracker.current()
	if err := cmp.Or(q.err, err); err != nil {
		return nil, err
	}
	var entries []entry
	for t := range s.visible(call.Principal()) {
		if l.matches(t.name) {
			entries = append(entries, entry{topic: t})
		}
	}
	if l.sort == "storedBytes" {
		err = c.addSizes(entries)
		return l.list(entries), err
	}
	page := l.page(entries)
	err = c.addSizes(page)
	return listOf(page, len(entries)), err
}

// addSizes replaces each entry's topic with a copy that has StoredBytes set. The sampler omits sizes, because they need store reads.
func (c *Console) addSizes(entries []entry) error {
	topics, byName := make([]proto.TopicInfo, len(entries)), c.hasCells()
	for i, e := range entries {
		// With cells, the name is enough. A topic that was deleted since the snapshot has no size.
		if byName {
			topics[i].Name = e.topic.name
		} else {
			topics[i], _ = query.With(c.node.StaleQuery, query.Topic{Name: e.topic.name})
		}
	}
	sizes, err := c.topics.StoredBytes(topics)
	for i, size := range sizes {
		entries[i].topic = new(*entries[i].topic)
		entries[i].topic.StoredBytes = size
	}
	return err
}

func (c *Console) serveGroups(call *server.Call) (any, error) {
	q := params{Values: call.Query()}
	l, deadOnly, names := listingOf(&q), q.choice("dead", "false", "true") == "true", q.Values["name"]
	s, err := c.tracker.current()
	if err := cmp.Or(q.err, err); err != nil {
		return nil, err
	}
	var entries []entry
	for t := range s.visible(call.Principal()) {
		for i := range t.groups {
			g := &t.groups[i]
			if (!deadOnly || g.Dead > 0) && (len(names) == 0 || slices.Contains(names, g.name)) && (l.matches(t.name) || l.matchesGroup(g.name)) {
				entries = append(entries, entry{t, g})
			}
		}
	}
	return l.list(entries), nil
}

type overview struct {
	Totals figures `json:"totals"`
	Topics int     `json:"topics"`
	Groups int     `json:"groups"`
	// Attention lists groups that are stalled, falling behind, paused with a backlog or have dead letters.
	Attention list `json:"attention"`
	Busiest   list `json:"busiest"`
	// Findings are the worst of FindingsTotal.
	Findings      []linkedFinding `json:"findings,omitempty"`
	FindingsTotal int             `json:"findingsTotal"`
	// Valkey is set if the Valkey port is in use, and the token may see it.
	Valkey *valkeySummary `json:"valkey,omitempty"`
}

const (
	overviewRows     = 6
	overviewFindings = 100
)

func (c *Console) serveOverview(call *server.Call) (any, error) {
	s, err := c.tracker.current()
	if err != nil {
		return nil, err
	}
	out := overview{Totals: figures{State: stateNoGroups}}
	findings, _ := c.findings()
	all := visibleTo(call.Principal(), findings)
	out.Findings, out.FindingsTotal = all[:min(len(all), overviewFindings)], len(all)
	var attention, busy, idle []entry
	for t := range s.visible(call.Principal()) {
		out.Totals.addTopic(&t.figures)
		out.Topics++
		out.Groups += len(t.groups)
		if t.PublishRate > 0 {
			busy = append(busy, entry{topic: t})
		} else if len(idle) < overviewRows+1 {
			idle = append(idle, entry{topic: t})
		}
		for i := range t.groups {
			if g := &t.groups[i]; g.Dead > 0 || g.losing || severity[g.State] >= severity[statePaused] && g.backlog() > 0 {
				attention = append(attention, entry{t, g})
			}
		}
	}
	// List idle topics only if all topics fit in the overview. Otherwise each refresh would show different ones.
	if out.Topics <= overviewRows {
		busy = append(busy, idle...)
	}
	out.Attention = (&listing{sort: "state", descending: true, limit: overviewRows}).list(attention)
	out.Busiest = (&listing{sort: "publishRate", descending: true, limit: overviewRows}).list(busy)
	if call.Principal().Allows(server.Admin|server.Monitor, "") {
		out.Valkey = c.summariseValkey(out.Topics)
	}
	return out, nil
}

type topicResponse struct {
	Topic row `json:"topic"`
	// Total counts the groups that match; Groups is one page of them.
	Total  int           `json:"total"`
	Groups []groupDetail `json:"groups"`
	May    permissions   `json:"may"`
	// Now is the cluster's clock in Unix ms.
	Now int64 `json:"now"`
	// Parts has one entry for each cell that holds the topic and is up. A single cluster has none.
	Parts []part `json:"parts,omitempty"`
}

type groupDetail struct {
	row
	// Expiring estimates how many ready messages will expire before the group reaches them at its current rate. It is nil if the
	// request ran out of time for estimates.
	Expiring      *uint64 `json:"expiring"`
	ConsumerCount int     `json:"consumerCount"`
	// Consumers and OldestOffset are set only when a single group is requested. OldestOffset is where a search for unacknowledged messages
	// starts.
	Consumers    []consumer `json:"consumers,omitempty"`
	OldestOffset uint64     `json:"oldestOffset"`
	// OldestRunning is also set only for a single group. tercet doctor reads it, with State and Inflight.
	OldestRunning *runningMessage `json:"oldestRunning,omitempty"`
}

type consumer struct {
	Name        string  `json:"name"`
	Protocol    string  `json:"protocol"`
	Inflight    uint64  `json:"inflight"`
	IdleSeconds float64 `json:"idleSeconds"`
}

// permissions are the token's scopes for one topic.
type permissions struct {
	Publish bool `json:"publish"`
	Receive bool `json:"receive"`
	Admin   bool `json:"admin"`
}

const (
	consumersMax = 200
	// httpConsumerIdleMax is how long an HTTP consumer stays listed after its last delivery, since it never disconnects explicitly.
	httpConsumerIdleMax = 5 * time.Minute
)

func (c *Console) serveTopic(call *server.Call) (any, error) {
	q := params{Values: call.Query()}
	name, only, l := call.Param("topic"), q.Get("group"), listingOf(&q)
	stats, wall, err := c.topics.StatsOf(name)
	if err := cmp.Or(q.err, err); err != nil {
		return nil, err
	}
	t := c.tracker.topic(&stats, wall)
	var entries []entry
	for i := range t.groups {
		if g := &t.groups[i]; (only == "" || g.name == only) && l.matchesGroup(g.name) {
			entries = append(entries, entry{&t, g})
		}
	}
	if only != "" && len(entries) == 0 {
		return nil, errs.New(errs.GroupNotFound, "consumer group %q not found", only)
	}
	held, err := c.holdingsOf(call.Context(), name, only)
	if err != nil {
		return nil, err
	}
	p := call.Principal()
	out := topicResponse{Topic: entry{topic: &t}.row(), Total: len(entries), Groups: []groupDetail{}, Now: wall, Parts: held.parts,
		May: permissions{p.Allows(server.Publish, name), p.Allows(server.Receive, name), p.Allows(server.Admin, name)}}
	deadline := time.Now().Add(expiringBudget)
	for _, e := range l.page(entries) {
		g := groupDetail{row: e.row()}
		if g.Expiring, err = c.expiringOf(name, e.group, deadline); err != nil {
			return nil, err
		}
		list := activeConsumers(held.consumers[e.group.name], wall)
		g.ConsumerCount = len(list)
		if only != "" {
			g.Consumers, g.OldestOffset = list[:min(len(list), consumersMax)], held.oldestOffset
			g.OldestRunning = c.oldestRunning(&stats, only, held, wall)
		}
		out.Groups = append(out.Groups, g)
	}
	return out, nil
}

func activeConsumers(all []proto.ConsumerStats, wall int64) []consumer {
	var out []consumer
	for _, s := range all {
		c := consumer{Name: s.Name, Protocol: "Valkey", Inflight: s.Inflight, IdleSeconds: ageSeconds(s.LastAt, wall)}
		if s.HTTP {
			if s.Inflight == 0 && (s.LastAt == 0 || c.IdleSeconds > httpConsumerIdleMax.Seconds()) {
				continue
			}
			c.Protocol = "HTTP"
		}
		out = append(out, c)
	}
	return out
}

// groupKey is the cache key of a group's expiry estimate. It includes whether consumers are active, so that a change invalidates it.
type groupKey struct {
	topic, group string
	consuming    bool
}

// Estimating how many of a group's messages will expire undelivered is expensive: it examines up to a million messages. So an estimate is
// cached for expiringTTL, and a request starts no new one once it has run for expiringBudget.
const (
	expiringTTL    = 20 * time.Second
	expiringBudget = 200 * time.Millisecond
)

func (c *Console) expiringOf(topic string, g *groupFigures, deadline time.Time) (*uint64, error) {
	if g.Ready == 0 || g.State == stateKeepingUp {
		return new(uint64), nil
	}
	key := groupKey{topic, g.name, g.AckRate > 0 && g.State != statePaused}
	if time.Now().After(deadline) && !c.expiring.has(key) {
		return nil, nil
	}
	share, err := c.expiring.get(key, func() (float64, error) {
		rate := uint64(proto.DrainNone)
		if key.consuming {
			rate = max(uint64(g.AckRate*1000), 1)
		}
		info, err := query.With(c.topics.StaleQuery, query.Group{Topic: topic, Group: g.name, DrainRate: rate})
		if err != nil || info.Ready == 0 {
			return 0, err
		}
		return min(float64(info.Expiring)/float64(info.Ready), 1), nil
	})
	return new(uint64(math.Round(share * float64(g.Ready)))), err
}
