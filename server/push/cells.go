package push

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// Cells is what a cluster can do as one of several cells. The Backend's own methods then work on this
// cell alone, and WatchTopics also signals changes of routes.
type Cells interface {
	// Holds reports whether this cell takes or stores messages of a topic. IsHome is true in exactly one such cell.
	Holds(topic string) bool
	IsHome(topic string) bool
	// IsRoot is true in the cell that stores the subscriptions. The others have copies.
	IsRoot() bool
	// ProposeAll applies a management command in all cells of its topic.
	ProposeAll(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	// QueryAll merges the answers of all cells. It names the topics of a cell that is down, and fails if it needs more of it.
	QueryAll(ctx context.Context, q proto.Query) (proto.Answer, error)
	// AskOtherLeaders is AskLeader for each other cell. It returns the answers that arrived, and an error if one is missing.
	AskOtherLeaders(ctx context.Context, subject string, question []byte) ([][]byte, error)
	// CheckGroup returns an error if the settings cannot hold for a group across the topic's cells.
	CheckGroup(ctx context.Context, topic, group string, s *proto.GroupSettings) error
	// CreateGroups adds a group to the routes of the matching topics that drop acknowledged messages. With missed, some
	// cell has not confirmed the subscription, and it does so for all matching topics.
	CreateGroups(ctx context.Context, pattern, group string, missed bool) error
	// OtherNodes returns the addresses of the other cells' nodes.
	OtherNodes() []raft.NodeStatus
}

// singleCell is the Cells of a Backend that knows no cells.
type singleCell struct{ backend Backend }

func (singleCell) Holds(string) bool             { return true }
func (singleCell) IsHome(string) bool            { return true }
func (singleCell) IsRoot() bool                  { return true }
func (singleCell) OtherNodes() []raft.NodeStatus { return nil }

func (c singleCell) ProposeAll(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	return c.backend.Propose(ctx, p)
}

func (c singleCell) QueryAll(ctx context.Context, q proto.Query) (proto.Answer, error) {
	return c.backend.Query(ctx, q)
}

func (singleCell) AskOtherLeaders(context.Context, string, []byte) ([][]byte, error) { return nil, nil }

func (singleCell) CheckGroup(context.Context, string, string, *proto.GroupSettings) error {
	return nil
}

func (singleCell) CreateGroups(context.Context, string, string, bool) error { return nil }

// allCells is a Backend whose commands and queries cover all cells.
type allCells struct {
	Backend
	cells Cells
}

func (d *Dispatcher) allCells() Backend { return allCells{d.backend, d.cells} }

func (b allCells) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	return b.cells.ProposeAll(ctx, p)
}

func (b allCells) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	return b.cells.QueryAll(ctx, q)
}

// checkGroups refuses a subscription whose order or limits per key cannot hold in one of its topics.
func (d *Dispatcher) checkGroups(ctx context.Context, s *Subscription) error {
	asked, byKey := s.keySettings()
	if !byKey {
		return nil
	}
	names, err := matches(ctx, d.allCells(), s.Topic)
	if err != nil {
		return err
	}
	stored, err := d.catalog.list(ctx, d.backend)
	if err != nil {
		return err
	}
	// A group that delivers by key already needs no check, which would fail while one of its cells is down.
	for _, other := range stored {
		if _, byKey := other.keySettings(); byKey && other.Group == s.Group {
			names = slices.DeleteFunc(names, func(topic string) bool { return Matches(other.Topic, topic) })
		}
	}
	return concurrently(ctx, names, func(ctx context.Context, topic string) error {
		return d.cells.CheckGroup(ctx, topic, s.Group, &asked)
	})
}

// keySettings returns the settings that s asks for, and whether they include order or limits per key.
func (s *Subscription) keySettings() (asked proto.GroupSettings, byKey bool) {
	settings.Subscriptions().Copy(&asked, s)
	return asked, asked.Ordered || asked.KeyConcurrency > 0 || asked.Extra.Get("keyRate").N > 0
}

// configureSubject names the request with which a node that changes a subscription has another cell's leader configure that cell's groups.
const configureSubject = "push configure"

type configureRequest struct {
	Subscription *settings.Document `json:"subscription"`
	Stage        stage              `json:"stage"`
}

// configureOthers has the other cells configure their groups. A cell that fails does so later, when it has copied the subscription.
func (d *Dispatcher) configureOthers(ctx context.Context, sub *Subscription, at stage) (missed bool) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	question, err := json.Marshal(configureRequest{settings.Subscription(sub), at})
	if err == nil {
		_, err = d.cells.AskOtherLeaders(ctx, configureSubject, question)
	}
	if err != nil {
		d.log.Warn("cannot configure a subscription's groups in every cell now", "subscription", sub.ID, "error", err)
	}
	return err != nil
}

func (d *Dispatcher) answerConfigure(question []byte) ([]byte, error) {
	sub := new(Subscription)
	request := configureRequest{Subscription: settings.Subscription(sub)}
	if err := json.Unmarshal(question, &request); err != nil {
		return nil, errs.Of(errs.BadRequest).With(err)
	}
	ctx, cancel := context.WithTimeout(d.life, commandTimeout)
	defer cancel()
	return nil, d.configureHere(ctx, sub, request.Stage)
}

// stateOrder and breakerOrder rank states from best to worst. A subscription shows the worst of its cells'.
var (
	stateOrder   = []string{"active", "throttled", "blocked", "failing", "paused"}
	breakerOrder = []string{breakerClosed.String(), breakerProbing.String(), breakerOpen.String()}
)

// mergeStates returns the state of a subscription in two sets of cells. Either may be nil. Times compare as text, because they have a fixed
// width.
func mergeStates(a, b *wire.SubscriptionState) *wire.SubscriptionState {
	switch {
	case b == nil || a != nil && unused(b):
		return a
	case a == nil || unused(a):
		return b
	}
	s := *a
	s.State, s.Breaker = worse(stateOrder, a.State, b.State), worse(breakerOrder, a.Breaker, b.Breaker)
	s.BlockedReason = ""
	if s.State == "blocked" {
		s.BlockedReason = cmp.Or(a.BlockedReason, b.BlockedReason)
	}
	s.OpenSince, s.NextProbe, s.OldestPushAt = earlier(a.OpenSince, b.OpenSince), earlier(a.NextProbe, b.NextProbe), earlier(a.OldestPushAt, b.OldestPushAt)
	s.Inflight, s.Limit, s.Stalled, s.Topics = a.Inflight+b.Inflight, a.Limit+b.Limit, a.Stalled+b.Stalled, a.Topics+b.Topics
	s.Requests, s.Succeeded, s.Failed = a.Requests+b.Requests, a.Succeeded+b.Succeeded, a.Failed+b.Failed
	s.RecentRequests, s.RecentFailed = a.RecentRequests+b.RecentRequests, a.RecentFailed+b.RecentFailed
	s.LastPushAt = max(a.LastPushAt, b.LastPushAt)
	if b.LastErrorAt > a.LastErrorAt {
		s.LastError, s.LastErrorAt = b.LastError, b.LastErrorAt
	}
	s.RecentErrors = mergeErrors(a.RecentErrors, b.RecentErrors)
	return &s
}

// unused reports whether a cell has had nothing to push for a subscription, so that its concurrency limit should not count.
func unused(s *wire.SubscriptionState) bool {
	return s.Topics == 0 && s.Inflight+s.Stalled == 0 && s.Requests == 0 && s.State != "blocked"
}

func worse(order []string, a, b string) string {
	if slices.Index(order, b) > slices.Index(order, a) {
		return b
	}
	return a
}

// earlier returns the earlier of two times, ignoring an empty one.
func earlier(a, b string) string { return min(cmp.Or(a, b), cmp.Or(b, a)) }

func mergeErrors(a, b *wire.PushErrors) *wire.PushErrors {
	if a == nil || b == nil {
		return cmp.Or(a, b)
	}
	all := slices.Clone(*a)
	for _, e := range *b {
		if i := slices.IndexFunc(all, func(o wire.PushError) bool { return o.Error == e.Error }); i >= 0 {
			all[i].At, all[i].Count = max(all[i].At, e.At), all[i].Count+e.Count
		} else {
			all = append(all, e)
		}
	}
	slices.SortStableFunc(all, func(x, y wire.PushError) int { return cmp.Compare(y.At, x.At) })
	return new(all[:min(len(all), recentErrorsMax)])
}
