package push

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// Table is the table of documents that holds the subscriptions, each under its ID.
const Table = "subscriptions"

// pageMax is how many items one query asks for.
const pageMax = 500

// list returns all subscriptions by ID. One that cannot be read is passed over: a newer release may have written it.
func list(ctx context.Context, b querier) ([]*Subscription, error) {
	var out []*Subscription
	after := ""
	for {
		a, err := b.Query(ctx, engine.Query{Kind: engine.QueryDocuments, Table: Table, After: after, Max: pageMax})
		if err != nil {
			return nil, err
		}
		for i := range a.Documents {
			if s, err := decode(&a.Documents[i]); err == nil {
				out = append(out, s)
			}
			after = a.Documents[i].Key
		}
		if !a.More || len(a.Documents) == 0 {
			return out, nil
		}
	}
}

type querier interface {
	Query(ctx context.Context, q engine.Query) (engine.Answer, error)
}

type proposer interface {
	querier
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
}

func decode(doc *engine.StoredDocument) (*Subscription, error) {
	s := new(Subscription)
	if err := json.Unmarshal(doc.Value, s); err != nil {
		return nil, err
	}
	s.ID, s.Revision = doc.Key, doc.Revision
	return s, nil
}

// find returns the subscription of this ID, nil for none.
func find(ctx context.Context, b querier, id string) (*Subscription, error) {
	a, err := b.Query(ctx, engine.Query{Kind: engine.QueryDocuments, Table: Table, Key: id, Max: 1})
	if err != nil || len(a.Documents) == 0 {
		return nil, err
	}
	return decode(&a.Documents[0])
}

// put stores a subscription if it is still at the revision it was read at (0: it must not exist).
func put(ctx context.Context, b proposer, s *Subscription, revision uint64) error {
	value, err := json.Marshal(s)
	if err != nil {
		return errs.Of(errs.Internal).With(err)
	}
	r, err := apply(ctx, b, &engine.Document{Table: Table, Key: s.ID, Value: value, IfRevision: revision, IfAbsent: revision == 0})
	if err != nil {
		return err
	}
	s.Revision = r.Revision
	return nil
}

// apply has a command applied; a refusal by the engine is an error.
func apply(ctx context.Context, b proposer, c engine.Command) (raft.Reply, error) {
	r, err := b.Propose(ctx, raft.Proposal{Command: c.AppendTo(nil)})
	if err == nil && r.Code != errs.OK {
		e := errs.Of(r.Code)
		e.RetryAfter = r.RetryAfter
		err = e
	}
	return r, err
}

// topics lists the names of topics that begin with a prefix and that the queue protocol can name.
func topics(ctx context.Context, b querier, prefix string) ([]string, error) {
	out := []string{}
	after := ""
	if prefix != "" {
		// The first name to be listed is the prefix itself, if there is such a topic.
		after = prefix[:len(prefix)-1] + string([]byte{prefix[len(prefix)-1] - 1, 0xff})
	}
	for {
		a, err := b.Query(ctx, engine.Query{Kind: engine.QueryTopics, After: after, Max: pageMax})
		if err != nil {
			return nil, err
		}
		for i := range a.Topics {
			after = a.Topics[i].Name
			if len(after) >= len(prefix) && after[:len(prefix)] > prefix {
				return out, nil
			}
			if Matches(prefix+"*", after) {
				out = append(out, after)
			}
		}
		if !a.More || len(a.Topics) == 0 {
			return out, nil
		}
	}
}

// ensure makes a group fit what its subscriptions ask for. Settings that are none of theirs stay as they are.
// changed says that a subscription was created or changed: its initial delay begins anew, unless that would hold back others.
// before is what they asked for until then, so that what they no longer ask for goes. obsolete reports whether the exclusion
// of a deployment that g does not claim is removed.
func (g *groupSettings) ensure(ctx context.Context, b proposer, topic, group string, changed bool, before *groupSettings, obsolete func(deployment string) bool) error {
	have, exists, err := settingsOf(ctx, b, topic, group)
	if err != nil {
		return err
	}
	want := have
	g.replace(&want, before)
	want.InitialDelay = time.Duration(g.initialDelay) * time.Second
	if before != nil && before.initialDelay != g.initialDelay {
		want.NotBefore = 0 // it came of the delay of before
	}
	if changed && !g.shared() || !exists {
		want.StartDelay = want.InitialDelay
	}
	if g.rest {
		excluded := append(slices.DeleteFunc(slices.Clone(have.ExcludeDeployments), obsolete), g.claimed...)
		slices.Sort(excluded)
		want.ExcludeDeployments = slices.Compact(excluded)
	}
	only := want.Changes(&have)
	switch {
	case !exists || want.StartDelay > 0 || want.NotBefore != have.NotBefore:
		only = 0 // all of them: until when a group is held back is set with nothing less
	case only == 0:
		return nil
	}
	_, err = apply(ctx, b, &engine.GroupSet{Topic: topic, Group: group, Create: true, Start: engine.Start{Kind: engine.StartBeginning}, Settings: &want, Only: only})
	return err
}

// withdraw takes back from a group what before asked for and g, what is left of its subscriptions, does not. What was
// set by other means since then stays.
func (g *groupSettings) withdraw(ctx context.Context, b proposer, topic, group string, before *groupSettings) error {
	have, exists, err := settingsOf(ctx, b, topic, group)
	if err != nil || !exists {
		return err
	}
	want := have
	g.replace(&want, before)
	ends := before.initialDelay != g.initialDelay && have.InitialDelay == time.Duration(before.initialDelay)*time.Second
	if ends {
		// What is held back since the subscription began is so because of its delay.
		want.InitialDelay, want.NotBefore = time.Duration(g.initialDelay)*time.Second, 0
	}
	if before.rest {
		want.ExcludeDeployments = slices.DeleteFunc(slices.Clone(have.ExcludeDeployments), func(d string) bool {
			return slices.Contains(before.claimed, d) && !slices.Contains(g.excluded(), d)
		})
	}
	only := want.Changes(&have)
	switch {
	case only == 0:
		return nil
	case ends:
		only = 0
	}
	_, err = apply(ctx, b, &engine.GroupSet{Topic: topic, Group: group, Settings: &want, Only: only})
	return err
}

// settingsOf returns the settings of a group, if there is one.
func settingsOf(ctx context.Context, b querier, topic, group string) (s engine.GroupSettings, exists bool, err error) {
	a, err := b.Query(ctx, engine.Query{Kind: engine.QueryGroup, Topic: topic, Group: group, Max: 1})
	switch code := errs.CodeOf(err); {
	case code == errs.TopicNotFound || code == errs.GroupNotFound || code == errs.OK && len(a.Groups) == 0:
		return s, false, nil
	case err != nil:
		return s, false, err
	}
	return a.Groups[0].Settings, true, nil
}

// replace sets the bounds that g asks for, and takes back those that before asked for and that are still in force.
func (g *groupSettings) replace(s *engine.GroupSettings, before *groupSettings) {
	if g.maxDeliveries > 0 || before != nil && int64(s.MaxDeliveries) == before.maxDeliveries {
		s.MaxDeliveries = uint32(g.maxDeliveries)
	}
	if g.maxConcurrency > 0 || before != nil && int64(s.MaxConcurrency) == before.maxConcurrency {
		s.MaxConcurrency = int(g.maxConcurrency)
	}
	if g.ordered || before != nil && s.Ordered == before.ordered {
		s.Ordered = g.ordered
	}
	if g.fair || before != nil && s.Fair == before.fair {
		s.Fair = g.fair
	}
	if g.keyConcurrency > 0 || before != nil && int64(s.KeyConcurrency) == before.keyConcurrency {
		s.KeyConcurrency = int(g.keyConcurrency)
	}
	if g.park || before != nil && s.Park == before.park {
		s.Park = g.park
	}
	if g.parkedRetention > 0 || before != nil && s.ParkedRetention == time.Duration(before.parkedRetention)*time.Second {
		s.ParkedRetention = time.Duration(g.parkedRetention) * time.Second
	}
}
