package clientcmd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// declarations is the cluster's record of what manifests have said about topics and groups.
type declarations struct {
	// own has the declarations of the manifest's source, by topic.
	own    map[string]wire.Declaration
	others []wire.Declaration
	// unavailable says why the cluster keeps no record.
	unavailable error
}

// lacksDeclarations reports whether an error of their routes will last, as at a gateway or before the cluster is finalized.
func lacksDeclarations(err error) bool {
	return isNotFound(err) || errors.Is(err, errs.Of(errs.Unsupported)) || errors.Is(err, errs.Of(errs.Forbidden))
}

// readDeclarations fills p.declared.
func (p *planner) readDeclarations(ctx context.Context) error {
	if len(p.settings) == 0 && !p.prune {
		return nil
	}
	all, err := p.cl.Declarations(ctx)
	if lacksDeclarations(err) {
		p.declared.unavailable, err = err, nil
	}
	p.declared.own = map[string]wire.Declaration{}
	for _, d := range all {
		if d.Source == p.source {
			p.declared.own[d.Topic] = d
		} else {
			p.declared.others = append(p.declared.others, d)
		}
	}
	return err
}

func settingsOf(d wire.Declaration, group string) wire.DeclaredSettings {
	if group == "" {
		return d.Settings
	}
	return d.Groups[group]
}

func jsonOf(value any) json.RawMessage {
	text, _ := json.Marshal(value) // a setting's value always has a JSON form
	return text
}

// reset gives the default to each setting that the source had set and no longer names, if it still has that value.
func (p *planner) reset(c *settingsChange, table settings.Table, current any) {
	for _, s := range table {
		value := jsonOf(s.JSON(s.Get(current)))
		sets := func(d wire.Declaration) bool {
			return d.Topic == c.Topic && bytes.Equal(settingsOf(d, c.Group)[s.Name], value)
		}
		if _, named := c.given[s.Name]; named || s.Get(current).IsZero() || !sets(p.declared.own[c.Topic]) {
			continue
		}
		if i := slices.IndexFunc(p.declared.others, sets); i >= 0 {
			p.warn("note: %s: %s stays %s, because the source %q sets it too", c.item.label, s.Name, value, p.declared.others[i].Source)
			continue
		}
		c.given[s.Name] = s.JSON(settings.Value{})
	}
}

// checkKeptGroup checks an entry with keepGroup, which may name the group by an earlier alias.
func (p *planner) checkKeptGroup(ctx context.Context, c *settingsChange) error {
	if p.declared.unavailable != nil {
		return c.item.errorf("keepGroup: %w", p.declared.unavailable)
	}
	if group := p.declared.own[c.Topic].Aliases[c.Group]; group != "" && p.planned(c.Topic, group) == nil {
		c.Group = group
	}
	exists, err := groupExists(ctx, p.cl, c.Topic, c.alias)
	if exists || p.planned(c.Topic, c.alias) != nil || p.subscribes(c.Topic, c.alias) {
		return c.item.errorf("keepGroup would hide the group %s, which exists or is in this file; delete that group, or remove keepGroup", c.alias)
	}
	return err
}

// planRemoved prepares --prune for the topics and groups that the manifest no longer has: their settings are reset,
// except those of a group that has messages.
// A manifest that has none of its source's topics may be another application's, and leaves them alone.
func (p *planner) planRemoved(ctx context.Context) error {
	topics := slices.Sorted(maps.Keys(p.declared.own))
	p.forgets = p.prune && (slices.ContainsFunc(topics, p.usesTopic) || p.keepsStoredTopic())
	if !p.forgets {
		return nil
	}
	for _, topic := range topics {
		for _, group := range append([]string{""}, slices.Sorted(maps.Keys(p.declared.own[topic].Groups))...) {
			if p.planned(topic, group) != nil || len(settingsOf(p.declared.own[topic], group)) == 0 {
				continue
			}
			c := settingsChange{Topic: topic, Group: group, given: api.Settings{}, item: manifestItem{label: fmt.Sprintf("topic %q", topic)}}
			if group != "" {
				c.item.label = groupLabel(topic, group)
			}
			if err := p.planSettings(ctx, &c); err != nil {
				return err
			}
			maps.Copy(c.given, c.deferred)
			if c.Change != "changed" {
				continue
			}
			switch n, err := p.unfinished(ctx, topic, group); {
			case err != nil:
				return c.item.errorf("%w", err)
			case n > 0:
				p.warn("note: %s keeps its settings while it has messages (%d); a later --prune resets them", c.item.label, n)
				p.draining = append(p.draining, [2]string{topic, group})
			default:
				p.removed = append(p.removed, c)
			}
		}
	}
	return nil
}

// unfinished counts the messages that a group may yet deliver, delayed ones and dead letters included. It is 0 without a group.
func (p *planner) unfinished(ctx context.Context, topic, group string) (uint64, error) {
	if group == "" {
		return 0, nil
	}
	t, err := p.cl.Topic(ctx, topic) // first, because a delayed message may come due meanwhile
	if err != nil {
		return 0, err
	}
	g, err := p.cl.Group(ctx, topic, group)
	return t.Delayed + g.Depth + uint64(g.Parked), err
}

// declare records the manifest's topics and groups. Until its changes are done, the record also keeps what they reset, so that
// the next apply completes one that fails.
func (p *planner) declare(ctx context.Context, done bool) error {
	var changed []wire.Declaration
	topics := slices.Collect(maps.Keys(p.declared.own))
	for i := range p.settings {
		topics = append(topics, p.settings[i].Topic)
	}
	slices.Sort(topics)
	for _, topic := range slices.Compact(topics) {
		old, d := p.declared.own[topic], p.declarationOf(topic, done)
		if (!old.Empty() || !d.Empty()) && !bytes.Equal(jsonOf(old), jsonOf(d)) {
			changed, p.declared.own[topic] = append(changed, d), d
		}
	}
	if len(changed) == 0 || p.declared.unavailable != nil {
		return nil
	}
	return p.cl.Declare(ctx, changed)
}

func (p *planner) declarationOf(topic string, done bool) wire.Declaration {
	old := p.declared.own[topic]
	d := wire.Declaration{Source: p.source, Topic: topic, Groups: map[string]wire.DeclaredSettings{}, Aliases: map[string]string{}}
	if !done || !p.forgets {
		d.Settings = old.Settings
		maps.Copy(d.Groups, old.Groups)
	}
	for _, kept := range p.draining {
		if kept[0] == topic {
			d.Groups[kept[1]] = old.Groups[kept[1]]
		}
	}
	maps.Copy(d.Aliases, old.Aliases) // workers with such a name may still run after a rollback
	for i := range p.settings {
		c := &p.settings[i]
		if c.Topic != topic {
			continue
		}
		named := wire.DeclaredSettings{}
		if !done {
			maps.Copy(named, settingsOf(old, c.Group))
		}
		maps.Copy(named, c.named)
		if c.Group == "" {
			d.Settings = named
		} else {
			d.Groups[c.Group] = named
			if c.alias != "" {
				d.Aliases[c.alias] = c.Group
			}
		}
	}
	maps.DeleteFunc(d.Aliases, func(name, group string) bool {
		return d.Groups[group] == nil || p.planned(topic, name) != nil || p.subscribes(topic, name)
	})
	return d
}

// forgetDeclarations removes the declarations of the topics with a prefix.
func forgetDeclarations(ctx context.Context, cl *api.Client, prefix string) error {
	all, err := cl.Declarations(ctx)
	if lacksDeclarations(err) {
		return nil
	}
	for i := 0; i < len(all) && err == nil; i++ {
		if strings.HasPrefix(all[i].Topic, prefix) {
			err = cl.Declare(ctx, []wire.Declaration{{Source: all[i].Source, Topic: all[i].Topic}})
		}
	}
	return err
}
