package clientcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/wire"
)

// DevSource is the source of the subscriptions that `tercet dev` makes.
const DevSource = "dev"

// A planner checks a whole manifest against the cluster before `tercet apply` changes anything.
type planner struct {
	desired
	cl              *api.Client
	prune, takeOver bool
	warn            warnFunc
	// earlyGroups are created before any subscription. Their topics drop a message as soon as the
	// existing groups have acknowledged it.
	earlyGroups []settingsChange
	// stored and storedSchedules have the source's subscriptions and schedules before the apply.
	stored          []wire.Subscription
	storedSchedules []wire.Schedule
	// unplanned is set if the node gave no complete plan.
	unplanned bool
	declared  declarations
	// forgets is set if the source's topics and groups that the manifest lacks leave the record. removed resets their settings.
	forgets bool
	removed []settingsChange
	// draining has the topic and name of the removed groups that keep their settings and their record, because they have messages.
	draining [][2]string
}

// plan completes p.settings and returns the changes to schedules.
func (p *planner) plan(ctx context.Context) ([]scheduleChange, error) {
	if err := p.readDeclarations(ctx); err != nil {
		return nil, err
	}
	for i := range p.settings {
		c := &p.settings[i]
		if c.alias != "" {
			if err := p.checkKeptGroup(ctx, c); err != nil {
				return nil, err
			}
		}
		if err := p.planSettings(ctx, c); err != nil {
			return nil, err
		}
	}
	subscriptions, err := p.checkSubscriptions(ctx)
	if err != nil {
		return nil, err
	}
	if err := p.checkApplication(ctx); err != nil {
		return nil, err
	}
	for i := range p.settings {
		c := &p.settings[i]
		warnings := groupWarnings(&c.group)
		for j := range subscriptions {
			if s := &subscriptions[j]; s.ConsumerGroup == c.Group && push.Matches(s.Topic, c.Topic) {
				remaining := effective(s, &c.group).Warnings()
				warnings = slices.DeleteFunc(warnings, func(w string) bool { return !slices.Contains(remaining, w) })
			}
		}
		c.item.warn(p.warn, append(c.nameWarnings(), warnings...)...)
	}
	schedules, err := p.planSchedules(ctx)
	if err != nil {
		return nil, err
	}
	return schedules, p.planRemoved(ctx)
}

// topics returns the manifest's topics and patterns.
func (p *planner) topics() (topics []string) {
	for i := range p.settings {
		topics = append(topics, p.settings[i].Topic)
	}
	for i := range p.subscriptions {
		topics = append(topics, p.subscriptions[i].Topic)
	}
	for i := range p.schedules {
		topics = append(topics, p.schedules[i].Topic)
	}
	return topics
}

// usesTopic reports whether the manifest has a topic, or one that matches a pattern.
func (p *planner) usesTopic(pattern string) bool {
	return slices.ContainsFunc(p.topics(), func(topic string) bool {
		return topic == pattern || push.Matches(topic, pattern) || push.Matches(pattern, topic)
	})
}

// keepsStoredTopic reports whether the manifest has a topic of its source's subscriptions or schedules.
func (p *planner) keepsStoredTopic() bool {
	return slices.ContainsFunc(p.stored, func(s wire.Subscription) bool { return p.usesTopic(s.Topic) }) ||
		slices.ContainsFunc(p.storedSchedules, func(s wire.Schedule) bool { return p.usesTopic(s.Topic) })
}

// planned returns the manifest's entry for a topic or group, or nil.
func (p *planner) planned(topic, group string) *settingsChange {
	for i := range p.settings {
		if c := &p.settings[i]; c.Topic == topic && c.Group == group {
			return c
		}
	}
	return nil
}

// checkOwner refuses to replace what another manifest manages. remedy says how to keep both.
func (p *planner) checkOwner(item manifestItem, owner, remedy string) error {
	switch {
	case owner == p.source, p.takeOver:
	case owner == p.defaultSource: // probably this file, before it named its source
		item.warn(p.warn, fmt.Sprintf("moves from the source %q to %q", owner, p.source))
	case owner == "", owner == DevSource:
		item.warn(p.warn, fmt.Sprintf("replaces one that no manifest made, and gives it the source %q", p.source))
	default:
		return item.errorf("it belongs to the source %q; %s, or pass --take-over to replace it", owner, remedy)
	}
	return nil
}

// checkSubscriptions validates the manifest's subscriptions, and returns all that will exist afterwards.
func (p *planner) checkSubscriptions(ctx context.Context) ([]wire.Subscription, error) {
	others, err := p.cl.Subscriptions(ctx)
	if err != nil {
		return nil, err
	}
	p.stored = slices.DeleteFunc(slices.Clone(others), func(s wire.Subscription) bool { return s.Source != p.source })
	for i, s := range p.subscriptions {
		item := p.subscriptionItems[i]
		out, err := p.cl.CreateSubscription(ctx, s, true)
		if err != nil {
			return nil, item.errorf("%w", err)
		}
		if j := slices.IndexFunc(others, func(o wire.Subscription) bool { return o.ID == out.ID }); j >= 0 {
			remedy := "rename yours"
			if group := fileGroup(item, s.ConsumerGroup); group != "" {
				remedy = fmt.Sprintf("give the route a group of its own with `%s`", routefile.KeepGroups(group, "NAME"))
			}
			if err := p.checkOwner(item, others[j].Source, remedy); err != nil {
				return nil, err
			}
			others = slices.Delete(others, j, j+1)
		}
		if out.Change == "created" {
			p.planNewGroups(ctx, &s, item)
		}
		given, _ := item.settings(settings.Subscriptions()) // readManifest has reported the errors
		groups := p.groupsOf(ctx, &s)
		item.warn(p.warn, subscriptionWarnings(&s, groups, given)...)
	}
	others = slices.DeleteFunc(others, func(s wire.Subscription) bool { return p.prune && s.Source == p.source })
	return append(others, p.subscriptions...), nil
}

// planNewGroups prepares the groups that a new subscription will create.
func (p *planner) planNewGroups(ctx context.Context, s *wire.Subscription, item manifestItem) {
	for _, t := range p.topicsOf(ctx, s.Topic) {
		if c := p.planned(t.Name, s.ConsumerGroup); c != nil {
			c.start.At = cmp.Or(c.givenStart, s.Start)
			if s.Start != "" && s.Start != c.start.At {
				item.warn(p.warn, fmt.Sprintf("start does not apply to the group in line %d, which has its own", c.item.line))
			}
		} else if t.Settings.DropAcknowledged {
			p.earlyGroups = append(p.earlyGroups, settingsChange{Topic: t.Name, Group: s.ConsumerGroup, start: wire.Start{At: s.Start}, item: item})
		}
	}
}

// topicsOf returns the existing topics that match a pattern. It leaves out those that cannot be read
// now, because a subscription can be created while a cell is down.
func (p *planner) topicsOf(ctx context.Context, pattern string) (topics []wire.Topic) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	prefix, more := strings.CutSuffix(pattern, "*")
	if t, err := p.cl.Topic(ctx, prefix); err == nil && t.Name != "" {
		topics = append(topics, t)
	}
	for after := prefix; more; {
		page, _ := p.cl.Topics(ctx, after, 1000)
		topics = append(topics, slices.DeleteFunc(page.Topics, func(t wire.Topic) bool { return !push.Matches(pattern, t.Name) })...)
		after, more = page.Next, page.Next != "" && strings.HasPrefix(page.Next, prefix)
	}
	return topics
}

// effective returns the settings of a subscription that is alone in a group with these of its own.
func effective(s *wire.Subscription, own *settings.Group) settings.Effective {
	return settings.RequestOf(s, 0).Resolve(own, nil)
}

// groupWarnings describes the ineffective settings of a group, given as a pointer to any of its forms.
func groupWarnings(group any) []string {
	var own settings.Group
	settings.Groups.Copy(&own, group)
	return settings.Request{}.Resolve(&own, nil).Warnings()
}

// groupsChecked bounds the existing groups of a prefix that are read for warnings.
const groupsChecked = 100

// groupsOf returns the own settings that a subscription's groups will have.
func (p *planner) groupsOf(ctx context.Context, s *wire.Subscription) (groups []settings.Group) {
	for i := range p.settings {
		if c := &p.settings[i]; c.Group == s.ConsumerGroup && push.Matches(s.Topic, c.Topic) {
			groups = append(groups, c.group)
		}
	}
	for i, t := range p.topicsOf(ctx, s.Topic) {
		if i < groupsChecked && p.planned(t.Name, s.ConsumerGroup) == nil {
			own, _ := ownSettings(ctx, p.cl, t.Name, s.ConsumerGroup) // a new group has none
			groups = append(groups, own)
		}
	}
	if groups == nil {
		return make([]settings.Group, 1)
	}
	return groups
}

// subscriptionWarnings describes the given settings that have no effect in one of a subscription's groups.
func subscriptionWarnings(s *wire.Subscription, groups []settings.Group, given api.Settings) (warnings []string) {
	for _, own := range groups {
		ofGroup := groupWarnings(&own) // those belong to the group's entry
		warnings = append(warnings, slices.DeleteFunc(effective(s, &own).Warnings(), func(w string) bool { return slices.Contains(ofGroup, w) })...)
		for _, setting := range settings.Subscriptions().Nonzero(&own) {
			if value, ok := given[setting.Name]; ok && value == setting.JSON(settings.Value{}) && setting.Get(s).IsZero() {
				warnings = append(warnings, fmt.Sprintf("%s stays %v: a subscription cannot turn off its group's setting; change the group",
					setting.Name, setting.JSON(setting.Get(&own))))
			}
		}
	}
	slices.Sort(warnings)
	return slices.Compact(warnings)
}

// planSchedules validates the manifest's schedules.
func (p *planner) planSchedules(ctx context.Context) ([]scheduleChange, error) {
	if len(p.schedules) == 0 && !p.prune {
		return nil, nil
	}
	existing, err := p.cl.Schedules(ctx)
	if err != nil && !isNotFound(err) { // the gateway has no such route, and no schedules
		return nil, err
	}
	unwanted := map[string]wire.Schedule{}
	for _, s := range existing {
		unwanted[s.Name] = s
		if s.Source == p.source {
			p.storedSchedules = append(p.storedSchedules, s)
		}
	}
	plan := slices.Clone(p.schedules)
	for i := range plan {
		c := &plan[i]
		old, exists := unwanted[c.Schedule]
		delete(unwanted, c.Schedule)
		if exists {
			if err := p.checkOwner(c.item, old.Source, "rename yours"); err != nil {
				return nil, err
			}
		}
		s, err := p.cl.PutSchedule(ctx, c.Schedule, c.spec, true)
		if err != nil {
			return nil, c.item.errorf("%w", err)
		}
		c.Change, c.Fields, c.Next = s.Change, s.Changed, s.Next
		if exists && old.RetentionSeconds != c.spec.RetentionSeconds && !slices.Contains(c.Fields, "retentionSeconds") {
			c.Change, c.Fields = "changed", append(c.Fields, "retentionSeconds") // the trial left it out
		}
		c.item.warn(p.warn, s.Warnings...)
	}
	for _, s := range existing {
		if _, ok := unwanted[s.Name]; ok && p.prune && s.Source == p.source {
			plan = append(plan, scheduleChange{Change: "deleted", Schedule: s.Name, Topic: s.Topic})
		}
	}
	return plan, nil
}
