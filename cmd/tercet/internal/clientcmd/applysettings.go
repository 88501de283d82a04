package clientcmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/project/vercel"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/wire"
)

type manifestTopic struct {
	Name     string           `yaml:"name"`
	Settings topicSettingKeys `yaml:",inline"`
}

type manifestGroup struct {
	Topic     string           `yaml:"topic"`
	Name      string           `yaml:"name"`
	Start     string           `yaml:"start"`
	KeepGroup string           `yaml:"keepGroup"`
	Settings  groupSettingKeys `yaml:",inline"`
}

// A settingsChange is what `tercet apply` does to one topic or group. It never deletes one.
type settingsChange struct {
	Change string `json:"change"`
	Topic  string `json:"topic"`
	// Group is empty for a topic.
	Group string `json:"group,omitempty"`
	// Fields are the settings that differ.
	Fields []string `json:"fields,omitempty"`

	item manifestItem
	// alias is the name of an entry with keepGroup, by which its consumers know Group.
	alias string
	// named has the settings of the entry itself.
	named wire.DeclaredSettings
	// given is applied before the subscriptions, and deferred after them.
	given, deferred api.Settings
	// start is where a new group begins. givenStart is empty unless the group's own entry says so.
	start      wire.Start
	givenStart string
	// topic or group holds the settings after the change, once it is planned.
	topic settings.Topic
	group settings.Group
}

// readSettings returns a manifest's topics, followed by its groups. prefix is that of its preview.
func readSettings(file, prefix string, m *manifest, nodes *manifestNodes) (changes []settingsChange, _ error) {
	var invalid problems.List
	lines := map[[2]string]int{}
	add := func(c settingsChange, table settings.Table, named bool, form string) {
		var err error
		c.given, err = c.item.settings(table)
		invalid.Add(err)
		if target := c.deadLetterTopic(); target != "" {
			c.given[settings.DeadLetterTopicName] = prefix + target
			if prefix+target == c.Topic {
				invalid.Add(c.item.errorf("deadLetterTopic must differ from the group's own topic"))
			}
		}
		c.named = wire.DeclaredSettings{}
		for name, value := range c.given {
			c.named[name] = jsonOf(value)
		}
		key := [2]string{c.Topic, c.Group}
		switch {
		case !named:
			invalid.Add(c.item.errorf("want %s", form))
		case strings.HasSuffix(c.Topic, "*"):
			invalid.Add(c.item.errorf("only a subscription takes a prefix; write an entry for each topic"))
		case lines[key] > 0:
			invalid.Add(c.item.errorf("defined twice; merge it with the entry in line %d", lines[key]))
		}
		lines[key], changes = c.item.line, append(changes, c)
	}
	for i, t := range m.Topics {
		item := newManifestItem(file, &nodes.Topics[i], fmt.Sprintf("topic %q", t.Name))
		add(settingsChange{Topic: t.Name, item: item}, settings.Topics, t.Name != "", "name: TOPIC")
	}
	for i, g := range m.Groups {
		item := newManifestItem(file, &nodes.Groups[i], groupLabel(g.Topic, g.Name))
		if g.Start != "" && g.Start != "beginning" && g.Start != "end" {
			invalid.Add(item.errorf("start is %q; write `start: beginning` or `start: end`", g.Start))
		}
		c := settingsChange{Topic: g.Topic, Group: g.Name, item: item, start: wire.Start{At: g.Start}, givenStart: g.Start}
		if kept := groupOfFile(g.KeepGroup); kept != "" && kept != g.Name {
			c.Group, c.alias = kept, g.Name
			if !push.Matches("*", c.Group) || !push.Matches("*", c.alias) {
				invalid.Add(item.errorf("keepGroup and name need up to %d characters from A-Z a-z 0-9 _ -", limits.NameBytesMax))
			}
			if slices.ContainsFunc(changes, func(o settingsChange) bool { return o.Topic == c.Topic && o.alias == c.alias }) {
				invalid.Add(item.errorf("defined twice"))
			}
		}
		add(c, settings.Groups, g.Topic != "" && g.Name != "", "topic: TOPIC and name: GROUP")
	}
	return changes, invalid.Err()
}

func (c *settingsChange) deadLetterTopic() string {
	target, _ := c.given[settings.DeadLetterTopicName].(string)
	return target
}

func groupLabel(topic, group string) string {
	return fmt.Sprintf("topic %q, group %q", topic, routefile.Label(group))
}

func isMissing(err error) bool {
	return errors.Is(err, errs.Of(errs.TopicNotFound)) || errors.Is(err, errs.Of(errs.GroupNotFound))
}

// ownSettings returns a group's settings without those of its subscriptions.
func ownSettings(ctx context.Context, cl *api.Client, topic, group string) (own settings.Group, _ error) {
	g, err := cl.Group(ctx, topic, group)
	settings.Groups.Copy(&own, cmp.Or(g.OwnSettings, &g.Settings))
	return own, err
}

// planSettings compares an entry with the cluster and checks the result. It changes nothing.
func (p *planner) planSettings(ctx context.Context, c *settingsChange) error {
	var err, invalid error
	if c.Group == "" {
		var t wire.Topic
		t, err = p.cl.Topic(ctx, c.Topic)
		settings.Topics.Copy(&c.topic, &t.Settings)
		old := c.topic
		p.reset(c, settings.Topics, &old)
		invalid = cmp.Or(c.patch(settings.Topics, &c.topic, new(wire.TopicSettings)), settings.CheckTopic(&old, &c.topic))
		c.deferSettings(settings.Topics, &old, &c.topic)
	} else {
		c.group, err = ownSettings(ctx, p.cl, c.Topic, c.Group)
		if errors.Is(err, errs.Of(errs.Unsupported)) && c.deadLetterTopic() != "" {
			err = fmt.Errorf("deadLetterTopic: %w", err)
		}
		old := c.group
		p.reset(c, settings.Groups, &old)
		invalid = cmp.Or(c.patch(settings.Groups, &c.group, new(wire.GroupSettings)), settings.CheckGroup(&old, &c.group))
		if err == nil {
			c.deferSettings(settings.Groups, &old, &c.group)
		}
	}
	switch c.Change = "unchanged"; {
	case isMissing(err):
		c.Change, err = "created", nil
	case len(c.Fields) > 0:
		c.Change = "changed"
	}
	if err = cmp.Or(err, invalid); err != nil {
		return c.item.errorf("%w", err)
	}
	return nil
}

// deferSettings holds back the changes that would drop or release messages which a subscription of
// the same manifest is meant to keep or to limit.
func (c *settingsChange) deferSettings(table settings.Table, old, next any) {
	c.deferred = api.Settings{}
	for _, s := range table.Changed(old, next) {
		from, to := s.Get(old).N, s.Get(next).N
		late := to == 0 && s.Combine != nil // the setting may be moving to a subscription
		switch s.Name {
		case "dropAcknowledged":
			late = to != 0
		case "paused":
			late = to == 0
		case "maxDeliveries":
			late = settings.Strictest(from, to) == to
		case "keyConcurrency":
			late = late || c.deferred["ordered"] != nil // the two are checked together
		}
		if late {
			c.deferred[s.Name] = c.given[s.Name]
			delete(c.given, s.Name)
		}
	}
}

// nameWarnings describes the names that only Valkey clients can use.
func (c *settingsChange) nameWarnings() (warnings []string) {
	usable := func(name string) bool { return push.Matches("*", name) }
	rule := fmt.Sprintf("cannot be used by HTTP clients or subscriptions, which need up to %d characters from A-Z a-z 0-9 _ -", limits.NameBytesMax)
	if !usable(c.Topic) {
		warnings = append(warnings, fmt.Sprintf("this topic %s; write %s", rule, strings.Join(wordPattern.FindAllString(c.Topic, -1), "-")))
	}
	if c.Group != "" && !usable(c.Group) {
		warnings = append(warnings, fmt.Sprintf("this name %s; the group of a trigger in that file is %s", rule, vercel.Group(c.Group)))
	}
	return warnings
}

// patch stores the given settings in current and lists the differences. form is their empty JSON form.
func (c *settingsChange) patch(table settings.Table, current, form any) error {
	data, err := json.Marshal(c.given)
	if err == nil {
		err = json.Unmarshal(data, form)
	}
	for _, s := range table.Changed(current, form) {
		if _, named := c.given[s.Name]; named {
			text := func(holder any) string {
				if value := s.JSON(s.Get(holder)); value != nil {
					return orDash(fmt.Sprint(value))
				}
				return "default"
			}
			c.Fields = append(c.Fields, fmt.Sprintf("%s: %s → %s", s.Name, text(current), text(form)))
			s.Set(current, s.Get(form))
		}
	}
	return err
}

func (c *settingsChange) apply(ctx context.Context, cl *api.Client) (err error) {
	switch {
	case c.Change == "unchanged":
	case c.Group == "":
		_, err = cl.CreateTopic(ctx, c.Topic, c.given)
	default:
		_, err = cl.CreateGroup(ctx, c.Topic, c.Group, c.start, c.given)
	}
	if err != nil {
		return c.item.errorf("%w", err)
	}
	return nil
}

func (c *settingsChange) text() string {
	head := signs[c.Change] + " topic " + c.Topic
	if c.Group != "" {
		head = signs[c.Change] + " group " + c.Topic + " " + c.Group
	}
	if c.alias != "" {
		head += ", for consumers named " + c.alias
	}
	return strings.Join(append([]string{head}, c.Fields...), "\n    ") + "\n"
}
