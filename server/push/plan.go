package push

import (
	"slices"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/internal/application"
)

// plan assigns topics to subscriptions, and holds the resulting settings of each group.
type plan struct {
	topics   map[string][]string
	settings map[groupKey]*groupSettings
	// byTopic has the subscriptions of each topic.
	byTopic map[string][]*Subscription
	records []*application.Record
	// revision is a log index that was already applied when the subscriptions were read. The engine uses it to ignore group settings from
	// an older plan.
	revision uint64
}

// groupSettings are the combined settings of all subscriptions to one topic and group.
type groupSettings struct {
	// asked holds the subscriptions' requested settings, combined by the rules of the settings table.
	asked proto.GroupSettings
	// listed is asked.Extra with each subscription's own request, which the engine resolves.
	listed settings.Extra
	// claimed lists, sorted, the deployments that have a subscription of their own. rest is set if there is a subscription without a
	// deployment, which receives the messages of all other deployments.
	claimed []string
	rest    bool
	// retiring is set if every subscription has a deployment and is retiring.
	retiring bool
	// roster is nil unless the group is a route of an application with pinned deployments.
	roster *settings.Roster
	// revision is a log index that was already applied when the subscriptions were read, so that the engine can ignore outdated settings.
	revision uint64
}

// excluded returns the deployments that receives without a deployment must skip.
func (g *groupSettings) excluded() []string {
	if !g.rest {
		return nil
	}
	return g.claimed
}

// shared reports whether several subscriptions use the group.
func (g *groupSettings) shared() bool { return len(g.claimed) > 1 || g.rest && len(g.claimed) > 0 }

func (g *groupSettings) equal(h *groupSettings) bool {
	return g.listed == h.listed && g.retiring == h.retiring && g.roster.Equal(h.roster) && len(settings.Groups.Changed(g.override(), h.override())) == 0
}

// makePlan assigns topics to subscriptions. If several match one topic, group and deployment, an exact name wins, then the longest prefix.
func makePlan(subs []*Subscription, known map[string][]string) *plan {
	type target struct {
		groupKey
		deployment string
	}
	owner := make(map[target]*Subscription)
	for _, s := range subs {
		names := []string{s.Topic}
		if prefix, wild := strings.CutSuffix(s.Topic, "*"); wild {
			names = known[prefix]
		}
		for _, topic := range names {
			at := target{groupKey{topic, s.Group}, s.Deployment}
			if o := owner[at]; o == nil || application.Narrower(s.Topic, o.Topic) {
				owner[at] = s
			}
		}
	}
	p := &plan{topics: make(map[string][]string), settings: make(map[groupKey]*groupSettings), byTopic: make(map[string][]*Subscription)}
	table, subscribers := settings.Subscriptions(), make(map[groupKey][]settings.Subscriber)
	for at, s := range owner {
		p.topics[s.ID] = append(p.topics[s.ID], at.topic)
		p.byTopic[at.topic] = append(p.byTopic[at.topic], s)
		g := p.settings[at.groupKey]
		if g == nil {
			g = &groupSettings{retiring: true}
			p.settings[at.groupKey] = g
		}
		one := settings.Subscriber{Deployment: s.Deployment, BatchSize: uint64(s.BatchSize)}
		table.Copy(&one.Group, s)
		subscribers[at.groupKey] = append(subscribers[at.groupKey], one)
		g.retiring = g.retiring && s.Retiring && at.deployment != ""
		if at.deployment == "" {
			g.rest = true
		} else {
			g.claimed = append(g.claimed, at.deployment)
		}
	}
	for key, g := range p.settings {
		all := subscribers[key]
		slices.SortFunc(all, func(a, b settings.Subscriber) int { return strings.Compare(a.Deployment, b.Deployment) })
		g.asked = settings.Combine(all)
		g.listed = settings.WithSubscribers(g.asked, all).Extra
		slices.Sort(g.claimed)
	}
	for _, t := range p.topics {
		slices.Sort(t)
	}
	return p
}

// withRosters gives the plan's groups their rosters, and returns the plan.
func (p *plan) withRosters(records []*application.Record) *plan {
	p.records = records
	for key, g := range p.settings {
		g.roster = p.roster(key)
	}
	return p
}

// roster returns a group's roster, or nil.
func (p *plan) roster(key groupKey) *settings.Roster {
	roster := application.Roster(p.records, key.topic, key.group)
	if roster == nil {
		return nil
	}
	// The engine sets aside what precedes a group with a partial roster. With Sharing, it also sets aside what the
	// topic's recent senders publish later.
	if sharing := p.sharing(key); sharing != 0 {
		roster.Partial, roster.Sharing = true, sharing
	}
	return roster
}

// sharing says which messages of a group's topic other sources take, although no record names their deployments. Those without a deployment
// belong only to an application with the same trigger: a subscriber to `*`, say, must not hide that a pinned route misses them.
func (p *plan) sharing(key groupKey) (sharing settings.Sharing) {
	own, recorded, triggers := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for _, r := range p.records {
		recorded[r.Name] = true
		for _, known := range r.Routes {
			if !known.Unpinned && known.Route.Takes(key.topic, key.group) {
				own[r.Name], triggers[known.Route.Pattern()] = true, true
			}
		}
	}
	for _, s := range p.byTopic[key.topic] {
		own[s.Source] = own[s.Source] || s.Group == key.group
	}
	for _, s := range p.byTopic[key.topic] {
		switch {
		case own[s.Source], recorded[s.Source] && s.Deployment != "":
		case recorded[s.Source] && triggers[s.Topic]:
			return settings.SharesUnpinned
		default:
			sharing = settings.SharesUnknown
		}
	}
	return sharing
}

// of returns the settings of any group, or nil. A group without subscriptions can still have a roster.
func (p *plan) of(key groupKey) *groupSettings {
	if g := p.settings[key]; g != nil {
		return g
	}
	if roster := p.roster(key); roster != nil {
		return &groupSettings{roster: roster}
	}
	return nil
}

// at sets the plan's revision, a log index that was already applied when its subscriptions were read, and returns the plan.
func (p *plan) at(revision uint64) *plan {
	p.revision = revision
	for _, g := range p.settings {
		g.revision = revision
	}
	return p
}
